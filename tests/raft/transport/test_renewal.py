"""Tests reloading certificates and secrets on running links: frames stay in order, links stay up, and untrusted peers
are cut off.
"""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.raft.errors import LinkError
from lockd.raft.transport import LinkLimits, TcpLink
from lockd.raft.transport.frames import framed
from lockd.raft.transport.handshake import RAFT, RAFT_NEXT, SNAPSHOT, AcceptorHandshake, DiallerHandshake
from tests.raft.transport.loops import on_each_loop, run_on
from tests.raft.transport.wire import (
    CHUNK,
    SECRET,
    Events,
    Raw,
    addresses_of,
    body_of,
    exhaust,
    joined,
    links,
    raw_listener,
    security_of,
    started,
)
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.tiers import mostly_long


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def successor(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("successor"), "the next one")


IMPATIENT: dict[str, Any] = {"renewal_drain_s": 1.5, "redial_s_max": 0.1}

IN_FLIGHT = 100
"""The number of frames in transit between two nodes."""


class Traffic:
    """Sends numbered frames continuously between all pairs of nodes."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.sent = 0
        self._is_flowing = asyncio.Event()
        self._is_flowing.set()

    def send_one(self):
        for me, peer in self.pairs():
            self.nodes[me][0].send(peer, str(self.sent).encode() + bytes(100))
        self.sent += 1

    async def flow(self):
        while await self._is_flowing.wait():
            self.send_one()
            await asyncio.sleep(0)
            while any(self.sent - self.last(me, peer) > IN_FLIGHT for me, peer in self.pairs()):
                await asyncio.sleep(0)

    async def progress(self):
        sent = self.sent
        await async_eventually(lambda: self.sent > sent + 10)

    async def outlast_grace(self, link):
        """Sends only a few frames until the link's grace period is over."""

        def is_over():
            self.send_one()
            return grace_is_over(link)

        self._is_flowing.clear()
        await async_eventually(is_over)
        self._is_flowing.set()
        await self.progress()

    def pairs(self):
        return [(me, peer) for me in self.nodes for peer in self.nodes if peer != me]

    def seen(self, me, peer):
        return [int(data[:-100]) for data in self.nodes[me][1].data(peer)]

    def connections(self, me, peer):
        return [number for sender, number, _ in self.nodes[me][1].frames if sender == peer]

    def last(self, me, peer):
        return next((int(data[:-100]) for sender, _, data in reversed(self.nodes[me][1].frames) if sender == peer), -1)

    def arrives(self):
        return all(self.last(me, peer) >= self.sent - 1 for me, peer in self.pairs())


@asynccontextmanager
async def traffic(nodes):
    await joined(nodes)
    flowing = Traffic(nodes)
    task = asyncio.create_task(flowing.flow())
    yield flowing
    task.cancel()
    await asyncio.wait([task])
    await async_eventually(flowing.arrives)


def dialled(nodes):
    return {
        (me, peer): dialler._connection for me, (link, _) in nodes.items() for peer, dialler in link._diallers.items()
    }


async def gone_over(nodes, before):
    """Waits until every connection has been replaced, and the old ones have closed."""

    def each():
        now = dialled(nodes)
        return all(
            now[key] is not before[key] and now[key] is not None and now[key].open and before[key].closed.done()
            for key in before
        )

    await async_eventually(each)


def grace_is_over(link):
    now = asyncio.get_running_loop().time()
    return all(closing.when() < now for closing in link._acceptor._drain_timers)


def losses(nodes):
    """Returns the link_down events of connections that had been up."""
    told = {me: events.told for me, (_, events) in nodes.items()}
    ups = {me: [what for what in each if what[0] == "up"] for me, each in told.items()}
    return {me: told[me] for me, each in ups.items() if len(each) != len(set(each))}


@on_each_loop
@pytest.mark.slow
def test_certificate_renewals_lose_no_frames(loop, authority):
    """All nodes reload three times, almost simultaneously and with the same CA."""

    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2, 3)}
        async with links(3, security=security.get) as nodes, traffic(nodes) as flow:
            for _ in range(3):
                before = dialled(nodes)
                for node, (link, _events) in nodes.items():
                    link.renew(security_of(authority.ca, pair=authority.node(node)))
                    await asyncio.sleep(0)
                await gone_over(nodes, before)
            sent = flow.sent
            await async_eventually(lambda: flow.sent > sent + 10)
        for me, peer in flow.pairs():
            assert flow.seen(me, peer) == list(range(flow.sent))
            numbers = flow.connections(me, peer)
            assert numbers == sorted(numbers)
            assert len(set(numbers)) > 1
        assert losses(nodes) == {}

    run_on(loop, scenario())


@pytest.mark.slow
@on_each_loop
def test_renewing_one_nodes_certificate_replaces_its_peer_connections_without_losing_messages(loop, authority):
    """The other nodes reconnect although they reloaded nothing, so the grace period closes no connection."""

    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2, 3)}
        async with links(3, security=security.get, **IMPATIENT) as nodes, traffic(nodes) as flow:
            before = {key: connection for key, connection in dialled(nodes).items() if 1 in key}
            door = nodes[1][0]._acceptor
            assert door is not None
            accepted = set(door._raft.values())
            with capture_logs() as lines:
                nodes[1][0].renew(security_of(authority.ca, pair=authority.node(1)))
                await gone_over(nodes, before)
                await async_eventually(lambda: all(connection.ended for connection in accepted))
                await flow.outlast_grace(nodes[1][0])
            assert lines == []
        for me, peer in flow.pairs():
            assert flow.seen(me, peer) == list(range(flow.sent))
        assert losses(nodes) == {}

    run_on(loop, scenario())


@pytest.mark.slow
@pytest.mark.parametrize("loop", mostly_long(["uvloop", "asyncio"]))
def test_ca_is_rotated_through_a_bundle_without_losing_frames(loop, authority, successor):
    async def scenario():
        def security(node, *ca, by):
            return security_of(*(each.ca for each in ca), pair=by.node(node))

        async with (
            links(2, security=lambda node: security(node, authority, by=authority), **IMPATIENT) as nodes,
            traffic(nodes) as flow,
        ):
            for step in (
                partial(security, by=authority),
                partial(security, by=successor),
            ):
                for node, (link, _) in nodes.items():  # one node after the other
                    before = dialled(nodes)
                    link.renew(step(node, authority, successor))
                    await gone_over(nodes, before)
                    await flow.outlast_grace(link)
            for node, (link, _) in nodes.items():
                before = dialled(nodes)
                link.renew(security(node, successor, by=successor))
                await gone_over(nodes, before)
                await flow.outlast_grace(link)
            with pytest.raises((OSError, asyncio.IncompleteReadError)):
                await Raw.authenticated(nodes[1][0], 2, tls=security(2, authority, successor, by=authority).client)
        for me, peer in flow.pairs():
            assert flow.seen(me, peer) == list(range(flow.sent))
        assert losses(nodes) == {}

    run_on(loop, scenario())


@pytest.mark.slow
@on_each_loop
def test_untrusted_peer_is_disconnected_after_the_grace_period(loop, authority, successor):
    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2)}
        with capture_logs() as lines:
            async with links(2, security=security.get, renewal_drain_s=0.5) as nodes:
                await joined(nodes)
                (one, told), (two, seen) = nodes[1], nodes[2]
                for events in (told, seen):
                    events.told.clear()
                one.renew(security_of(successor.ca, pair=successor.node(1)))
                one.send(2, b"within the grace")
                await async_eventually(lambda: seen.data(1) == [b"within the grace"])
                await async_eventually(lambda: ("down", 2) in told.told and ("down", 1) in seen.told)
                assert not one.connected(2)
                one.send(2, b"not for a stranger")
                with pytest.raises(LinkError, match="its certificate is not trusted"):
                    await exhaust(one.fetch(2, b"sha", 0))
                two.renew(security_of(successor.ca, pair=successor.node(2)))  # and is back when it has caught up
                await joined(nodes)
                two.send(1, b"back")
                await async_eventually(lambda: told.data(2) == [b"back"])
            assert b"not for a stranger" not in seen.data(1)
        said = [line["event"] for line in lines if line.get("peer") == 2]
        assert "reconnecting to peer failed, keeping the old connection" in said

    run_on(loop, scenario())


@pytest.mark.slow
@on_each_loop
def test_peer_keeps_its_old_connection_until_it_trusts_the_renewed_certificate(loop, authority, successor):
    """Node 1 trusts both CAs and presents a certificate from the new one, which node 2 does not trust yet."""

    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2)}
        with capture_logs() as lines:
            async with links(2, security=security.get, renewal_drain_s=60.0) as nodes, traffic(nodes) as flow:
                before = dialled(nodes)
                nodes[1][0].renew(security_of(authority.ca, successor.ca, pair=successor.node(1)))
                await async_eventually(
                    lambda: (
                        {"reconnecting to peer failed, keeping the old connection"} <= {line["event"] for line in lines}
                    ),
                )
                assert dialled(nodes) == before
                nodes[2][0].renew(security_of(authority.ca, successor.ca, pair=authority.node(2)))
                await gone_over(nodes, before)
            for me, peer in flow.pairs():
                assert flow.seen(me, peer) == list(range(flow.sent))
            assert losses(nodes) == {}

    run_on(loop, scenario())


@on_each_loop
@pytest.mark.slow
def test_frames_queued_during_certificate_renewal_are_delivered(loop, authority):
    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2)}
        async with links(2, security=security.get, handshake_s=20.0) as nodes:
            await joined(nodes)
            (one, _), (_, seen) = nodes[1], nodes[2]
            before = one._diallers[2]._connection
            frames = [bytes([number]) * 16 * 1024 * 1024 for number in range(3)]
            one.renew(security_of(authority.ca, pair=authority.node(1)))
            for frame in frames:
                one.send(2, frame)
            await async_eventually(lambda: one._diallers[2]._connection is not before)
            one.send(2, b"by the new one")
            await async_eventually(lambda: len(seen.frames) == 4)
            assert seen.data(1) == [*frames, b"by the new one"]
            assert len({number for _, number, _ in seen.frames}) == 2

    run_on(loop, scenario())


@pytest.mark.slow
@on_each_loop
def test_peer_that_does_not_reconnect_in_time_after_a_certificate_reload_is_disconnected(loop, authority):
    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2, 3)}
        async with links(1, members=3, security=security.get, renewal_drain_s=0.3) as nodes:
            link, events = nodes[1]
            raw = await Raw.authenticated(link, 2, tls=security[2].client)
            with capture_logs() as lines:
                link.renew(security_of(authority.ca, pair=authority.node(1)))
                after = await Raw.authenticated(link, 3, tls=security[3].client)
                assert await raw.frame() == b""
                await raw.ended()
            assert [line["peer"] for line in lines if line["event"] == "connection closed"] == [2]
            after.write(framed(b"stays"))
            await async_eventually(lambda: events.data(3) == [b"stays"])
            await after.close()

    run_on(loop, scenario())


@pytest.mark.slow
@on_each_loop
def test_outgoing_handshake_during_certificate_renewal_is_redialled(loop, authority):
    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2)}
        async with raw_listener(security[2].server) as (address, accepted):
            link = TcpLink(1, {**addresses_of(1), 2: address}, SECRET, security=security[1])
            async with started(link, Events()):
                for _ in range(2):
                    raw = await accepted()
                    link.renew(security_of(authority.ca, pair=authority.node(1)))
                    await raw.welcome(AcceptorHandshake(me=2, members=frozenset({1, 2}), secret=SECRET))
                await accepted()

    run_on(loop, scenario())


# --- how the acceptor handles replacement connections


@on_each_loop
def test_messages_from_a_peer_stay_in_order_when_it_replaces_its_connection(loop):
    async def scenario():
        async with links(1, members=2) as nodes:
            link, events = nodes[1]
            old = await Raw.authenticated(link, 2)
            new = await Raw.authenticated(link, 2, RAFT_NEXT)
            new.write(framed(b"second"))
            old.write(framed(b"first"))
            await async_eventually(lambda: events.data(2) == [b"first"])
            old.write(framed(b"the last"))
            await old.close()
            await async_eventually(lambda: events.has(2, 2))
            new.write(framed(b"third"))
            await async_eventually(lambda: events.has(2, events.data(2).count(b"the last") + 3))
            assert [data for data in events.data(2) if data != b"the last"] == [b"first", b"second", b"third"]
            numbers = [number for _, number, _ in events.frames]
            assert numbers == sorted(numbers)
            await new.close()

    run_on(loop, scenario())


@on_each_loop
def test_old_peer_connection_is_eventually_closed_after_the_peer_opens_a_replacement(loop):
    async def scenario():
        async with links(1, members=2, handshake_s=0.3) as nodes:
            link, events = nodes[1]
            old = await Raw.authenticated(link, 2)
            new = await Raw.authenticated(link, 2, RAFT_NEXT)
            newest = await Raw.authenticated(link, 2, RAFT_NEXT)
            newest.write(framed(b"newest"))
            new.write(framed(b"new"))
            await old.ended()
            await new.ended()
            await async_eventually(lambda: b"newest" in events.data(2))
            assert events.data(2) in ([b"newest"], [b"new", b"newest"])
            await newest.close()

    run_on(loop, scenario())


@on_each_loop
def test_new_connection_from_a_restarted_peer_closes_all_its_earlier_connections(loop):
    async def scenario():
        async with links(1, members=2, handshake_s=60.0) as nodes:
            link, events = nodes[1]
            old = await Raw.authenticated(link, 2)
            waiting_one = await Raw.authenticated(link, 2, RAFT_NEXT)
            reborn = await Raw.authenticated(link, 2, RAFT)
            old.write(framed(b"too late"))
            waiting_one.write(framed(b"too late"))
            await old.ended()
            await waiting_one.ended()
            reborn.write(framed(b"reborn"))
            await async_eventually(lambda: events.data(2) == [b"reborn"])
            await reborn.close()

    run_on(loop, scenario())


@on_each_loop
def test_replacement_peer_connection_that_sends_data_before_its_handshake_ends_is_closed(loop):
    async def scenario():
        async with links(1, members=2) as nodes:
            link, events = nodes[1]
            old = await Raw.authenticated(link, 2)
            new = await Raw.dial(link)
            hello = DiallerHandshake(me=2, peer=1, secret=SECRET, purpose=RAFT_NEXT).hello(await new.frame())
            new.write(framed(hello) + framed(b"overtakes"))
            await new.ended()
            await old.ended()
            assert events.frames == []

    run_on(loop, scenario())


@on_each_loop
def test_peer_in_a_handshake_during_certificate_renewal_is_asked_to_reconnect(loop, authority):
    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2)}
        async with links(1, members=2, security=security.get) as nodes:
            link, _ = nodes[1]
            raw = await Raw.dial(link, security[2].client)
            challenge = await raw.frame()
            link.renew(security_of(authority.ca, pair=authority.node(1)))
            handshake = DiallerHandshake(me=2, peer=1, secret=SECRET, purpose=RAFT)
            raw.write(framed(handshake.hello(challenge)))
            handshake.verify(await raw.frame())
            assert await raw.frame() == b""
            await raw.close()

    run_on(loop, scenario())


def test_certificate_renewal_is_rejected_on_a_peer_link_without_tls(authority):
    link = TcpLink(1, addresses_of(1), SECRET)
    with pytest.raises(ValueError, match="enabling it requires a restart"):
        link.renew(security_of(authority.ca, pair=authority.node(1)))


@pytest.mark.slow
@on_each_loop
def test_stopping_the_raft_transport_during_certificate_renewal_leaks_no_asyncio_tasks(loop, authority):
    async def scenario():
        security = {node: security_of(authority.ca, pair=authority.node(node)) for node in (1, 2, 3)}
        async with links(3, security=security.get, body=body_of(bytes(64 * CHUNK))) as nodes:
            await joined(nodes)
            for node, (link, _) in nodes.items():
                link.renew(security_of(authority.ca, pair=authority.node(node)))
            await asyncio.sleep(0)
            told = list(nodes[1][1].told)
            await nodes[1][0].stop()
            await nodes[2][0].stop()
            await nodes[3][0].stop()
            assert asyncio.all_tasks() == {asyncio.current_task()}
            assert nodes[1][1].told == told

    run_on(loop, scenario())


# -- secrets

NEW_SECRET = b"the secret that replaces it"


def proven_secrets(nodes):
    """Returns the secrets with which the open connections were authenticated, or None while one is missing."""
    outgoing = list(dialled(nodes).values())
    incoming = [connection for link, _ in nodes.values() for connection in link._acceptor._authenticated]
    return {connection and connection._handshake.shared_secret for connection in outgoing + incoming}


@pytest.mark.slow
@on_each_loop
def test_replacing_the_secret_on_one_node_at_a_time_loses_no_frames(loop):
    async def scenario():
        async with links(3) as nodes, traffic(nodes) as flow:
            for secrets in (SECRET, NEW_SECRET), (NEW_SECRET,):
                for link, _events in nodes.values():
                    link.replace_secrets(*secrets)
                    await flow.progress()
                await async_eventually(lambda: proven_secrets(nodes) == {NEW_SECRET})
        for me, peer in flow.pairs():
            assert flow.seen(me, peer) == list(range(flow.sent))
        assert losses(nodes) == {}

    run_on(loop, scenario())


@pytest.mark.parametrize("purpose", [RAFT, SNAPSHOT])
async def test_incoming_connection_is_closed_when_its_secret_is_removed(purpose):
    async with links(1, members=2, handshake_s=10 * TIMEOUT_S) as nodes:
        link, events = nodes[1]
        raw = await Raw.authenticated(link, 2, purpose)
        link.replace_secrets(NEW_SECRET)
        raw.write(framed(b"too late"))
        await raw.ended()
        assert events.frames == []


async def test_secret_that_is_removed_during_an_incoming_handshake_is_refused():
    async with links(1, members=2, handshake_s=TIMEOUT_S) as nodes:
        link, handshake = nodes[1][0], DiallerHandshake(me=2, peer=1, secret=SECRET, purpose=RAFT)
        raw = await Raw.dial(link)
        hello = handshake.hello(await raw.frame())
        link.replace_secrets(NEW_SECRET)
        raw.write(framed(hello))
        with pytest.raises(LinkError, match="no proof of the secret"):
            handshake.verify(await raw.frame())
        await raw.close()


@pytest.mark.parametrize("when", ["during the handshake", "afterwards"])
async def test_outgoing_connection_is_closed_when_its_secret_is_removed(when):
    async with raw_listener() as (address, accepted):
        link = TcpLink(1, {**addresses_of(1), 2: address}, SECRET, limits=LinkLimits(handshake_s=TIMEOUT_S))
        async with started(link, Events()):
            raw = await accepted()
            if when == "during the handshake":
                link.replace_secrets(NEW_SECRET)
            await raw.welcome(AcceptorHandshake(me=2, members=frozenset({1, 2}), secret=SECRET))
            if when == "afterwards":
                await async_eventually(lambda: link.connected(2))
                link.replace_secrets(NEW_SECRET)
            link.send(2, b"confidential")
            assert await raw.ended() == b""


async def test_snapshot_download_ends_when_its_secret_is_removed():
    async with links(2, body=body_of(bytes(64 * CHUNK))) as nodes:
        chunks = nodes[1][0].fetch(2, b"sha", 0)
        await anext(chunks)
        nodes[1][0].replace_secrets(NEW_SECRET)
        with pytest.raises(LinkError):
            await exhaust(chunks)


async def test_snapshot_can_be_fetched_from_a_peer_that_has_only_the_next_secret():
    async with links(2, body=body_of(b"snapshot")) as nodes:
        nodes[1][0].replace_secrets(SECRET, NEW_SECRET)
        nodes[2][0].replace_secrets(NEW_SECRET)
        assert await exhaust(nodes[1][0].fetch(2, b"sha", 0)) == b"snapshot"
