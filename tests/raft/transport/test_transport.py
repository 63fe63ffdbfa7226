"""Tests links over real sockets. The handshake has its own tests in test_handshake.py."""

import asyncio
import gc
import socket
import sys
from contextlib import aclosing, suppress
from functools import partial
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from lockd.raft.errors import LinkError
from lockd.raft.ports import PeerLink
from lockd.raft.transport import LinkLimits, TcpLink
from lockd.raft.transport.frames import FrameDecoder, framed
from lockd.raft.transport.handshake import AcceptorHandshake
from lockd.raft.transport.outbound import Backoff, OutboundConnection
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
    pair,
    raw_listener,
    started,
)
from tests.support.eventually import async_eventually


def test_tcp_link_implements_the_link_protocol():
    link: PeerLink = TcpLink(1, addresses_of(1), SECRET)
    assert link


async def test_peer_transport_delivers_messages_between_three_nodes_in_order():
    async with links(3) as nodes:
        await joined(nodes)
        for number in range(300):
            for me, (link, _) in nodes.items():
                for peer in nodes:
                    link.send(peer, f"{me}:{number}".encode())
            if number % 50 == 0:
                await asyncio.sleep(0)
        for me, (_, events) in nodes.items():
            for peer in nodes.keys() - {me}:
                await async_eventually(partial(events.has, peer, 300))
                assert events.data(peer) == [f"{peer}:{number}".encode() for number in range(300)]
            assert events.data(me) == []


@pytest.mark.slow
async def test_large_and_empty_frames_arrive_whole():
    frames = [b"", b"a" * (16 * 1024 * 1024), b"b", b""]
    async with pair() as ((one, _), (_, seen)):
        for frame in frames:
            one.send(2, frame)
        await async_eventually(lambda: len(seen.frames) == len(frames))
        assert seen.data(1) == frames


@pytest.mark.slow
@given(st.lists(st.binary(max_size=40), max_size=8), st.randoms(use_true_random=False))
def test_frames_are_decoded_however_the_stream_is_split(frames, chance):
    stream = b"".join(map(framed, frames))
    splitter = FrameDecoder(40)
    seen: list[bytes] = []
    while stream:
        size = chance.randint(1, len(stream))
        seen += splitter.frames(stream[:size])
        stream = stream[size:]
    assert seen == frames


def test_frame_decoder_applies_a_changed_size_limit_to_the_next_frame():
    splitter = FrameDecoder(1)
    seen = []
    for frame in splitter.frames(framed(b"a") + framed(b"bcd")):
        seen.append(frame)
        splitter.bytes_max = 3
    assert seen == [b"a", b"bcd"]
    with pytest.raises(LinkError, match="4 bytes, at most 3"):
        list(splitter.frames(framed(b"efgh")))


class Recorder:
    """A fake asyncio transport with the methods that an outbound connection uses."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.backlog = 0
        self.aborted = False

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def get_write_buffer_size(self) -> int:
        return self.backlog

    def abort(self) -> None:
        self.aborted = True


async def dialled_on(recorder: Recorder, limits: LinkLimits) -> OutboundConnection:
    link = TcpLink(1, addresses_of(1), SECRET, limits=limits)
    await link.start(Events())
    assert link._context is not None
    connection = OutboundConnection(link._context, 2)
    await link.stop()
    connection.connection_made(cast(asyncio.Transport, recorder))
    connection.open = True
    return connection


@on_each_loop
def test_send_writes_a_frame_without_waiting_for_the_event_loop(loop):
    async def scenario():
        async with raw_listener() as (address, accepted):
            link = TcpLink(1, {**addresses_of(1), 2: address}, SECRET)
            async with started(link, Events()):
                peer = await accepted()
                await peer.welcome(AcceptorHandshake(me=2, members=frozenset({1, 2}), secret=SECRET))
                await async_eventually(lambda: link.connected(2))
                link.send(2, b"an entry")
                assert peer.has_more(), "what a leader writes to its disk now would hold up the loop"
                assert await peer.frame() == b"an entry"

    run_on(loop, scenario())


async def test_send_queue_over_its_limit_drops_the_connection():
    recorder = Recorder()
    connection = await dialled_on(recorder, LinkLimits(frame_bytes_max=10, queue_bytes_max=100))
    recorder.backlog = 90
    connection.send(b"0123456789")
    recorder.backlog = 91
    connection.send(b"0123456789")
    assert recorder.writes == [framed(b"0123456789")]
    assert recorder.aborted
    connection.connection_lost(None)
    assert await connection.closed == "more than 100 bytes are waiting to be sent"


async def test_a_peer_that_does_not_read_loses_its_connection():
    limits = LinkLimits(queue_bytes_max=1024 * 1024, redial_s_min=5, redial_s_max=5)
    async with raw_listener() as (address, accepted):
        addresses = {**addresses_of(1), 2: address}
        link, events = TcpLink(1, addresses, SECRET, limits=limits), Events()
        await link.start(events)
        await (await accepted()).welcome(AcceptorHandshake(me=2, members=frozenset({1, 2}), secret=SECRET))
        await async_eventually(lambda: link.connected(2))
        for _ in range(1000):
            link.send(2, bytes(64 * 1024))
            await asyncio.sleep(0)
            if not link.connected(2):
                break
        await async_eventually(lambda: ("down", 2) in events.told)
        await link.stop()


async def test_sending_an_oversized_frame_to_a_peer_raises_value_error():
    async with pair(frame_bytes_max=100) as ((one, _), (_, seen)):
        with pytest.raises(ValueError, match="101 bytes, at most 100"):
            one.send(2, bytes(101))
        one.send(2, bytes(100))
        await async_eventually(lambda: seen.data(1) == [bytes(100)])


async def test_oversized_frame_closes_its_connection_and_is_logged_once():
    async with links(1, members=2) as nodes:
        raw = await Raw.authenticated(nodes[1][0], 2)
        with capture_logs() as lines:
            raw.write(framed(b"before") + (16 * 1024 * 1024 + 1).to_bytes(4, "big") + b"x" * 100)
            await raw.ended()
        assert nodes[1][1].data(2) == [b"before"]
        mine = [line for line in lines if line.get("peer") == 2 and line["event"] == "connection closed"]
        assert [line["reason"] for line in mine] == ["frame of 16777217 bytes, at most 16777216 are accepted"]


async def test_new_connection_from_a_peer_closes_its_previous_one():
    async with links(1, members=3) as nodes:
        link, events = nodes[1]
        old = await Raw.authenticated(link, 2)
        other = await Raw.authenticated(link, 3)
        old.write(framed(b"old"))
        await async_eventually(lambda: events.data(2) == [b"old"])
        new = await Raw.authenticated(link, 2)
        old.write(framed(b"too late"))
        await old.ended()
        new.write(framed(b"new"))
        other.write(framed(b"undisturbed"))
        await async_eventually(lambda: len(events.frames) == 3)
        assert events.data(2) == [b"old", b"new"]
        first, second = (connection for peer, connection, _ in events.frames if peer == 2)
        assert second > first
        await new.close()
        await other.close()


async def test_buffered_frames_are_dropped_once_the_connection_ends():
    class Ender(Events):
        def on_frame(self, peer: int, connection: int, data: bytes) -> None:
            super().on_frame(peer, connection, data)
            assert link._acceptor is not None
            link._acceptor._raft[peer].end()

    link = TcpLink(1, addresses_of(1, 2), SECRET)

    events = Ender()
    await link.start(events)
    raw = await Raw.authenticated(link, 2)
    raw.write(framed(b"the last") + framed(b"too late"))
    await raw.ended()
    assert events.data(2) == [b"the last"]
    await link.stop()


async def test_link_reconnects_to_a_restarted_peer():
    async with pair() as ((one, told), (two, seen)):
        one.send(2, b"first")
        await async_eventually(lambda: seen.data(1) == [b"first"])
        told.told.clear()
        await two.stop()
        await async_eventually(lambda: ("refused", 2) in told.told)
        assert not one.connected(2)
        one.send(2, b"into the void")
        again = Events()
        reborn = TcpLink(2, two._addresses, SECRET)
        await reborn.start(again)
        await async_eventually(lambda: one.connected(2))
        one.send(2, b"second")
        await async_eventually(lambda: again.data(1) == [b"second"])
        await reborn.stop()
        await async_eventually(lambda: [what for what, _ in told.told if what != "refused"] == ["down", "up", "down"])


PEER_PROCESS = """
import asyncio, sys
from lockd.raft.transport import TcpLink
from tests.raft.transport.wire import SECRET, Events
async def main():
    await TcpLink(2, eval(sys.argv[1]), SECRET).start(Events())
    await asyncio.Event().wait()
asyncio.run(main())
"""


@pytest.mark.slow
async def test_raft_transport_reports_a_disconnect_and_then_connection_refused_when_a_peer_is_killed(pytestconfig):
    addresses = addresses_of(1, 2)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PEER_PROCESS, repr(addresses), cwd=pytestconfig.rootpath
    )
    link, events = TcpLink(1, addresses, SECRET), Events()
    await link.start(events)
    try:
        await async_eventually(lambda: link.connected(2))
        events.told.clear()
        process.kill()
        await async_eventually(lambda: len(events.told) >= 2)
        assert events.told[:2] == [("down", 2), ("refused", 2)]
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        await link.stop()


async def test_peer_that_never_started_is_reported_as_down_once():
    link, events = TcpLink(1, addresses_of(1, 2), SECRET), Events()
    await link.start(events)
    await async_eventually(lambda: events.told.count(("refused", 2)) >= 3)
    await link.stop()
    assert events.told.count(("down", 2)) == 1
    assert ("up", 2) not in events.told


def test_a_lost_connection_is_redialled_at_once_and_failures_back_off():
    pause = Backoff(LinkLimits(redial_s_min=0.02, redial_s_max=0.5))
    assert pause.after_loss(lived_s=60.0) == 0.0
    pauses = [pause.after_failure() for _ in range(2000)]
    for step, seconds in enumerate(pauses):
        whole = min(0.02 * 2.0 ** min(step, 10), 0.5)
        assert whole / 2 <= seconds <= whole
    assert pause.after_loss(lived_s=0.1) == 0.0
    assert pause.after_loss(lived_s=0.1) > 0.0  # two nodes with one id supersede each other
    assert pause.after_loss(lived_s=0.1) > 0.02
    assert pause.after_loss(lived_s=1.0) == 0.0


async def test_peer_sockets_enable_tcp_keepalive_nodelay_and_user_timeout():
    async with pair() as ((one, _), (two, _)):
        dialled = one._diallers[2]._connection
        assert dialled is not None
        assert two._acceptor is not None
        for transport in (dialled._transport, *(accepted._transport for accepted in two._acceptor._authenticated)):
            sock = transport.get_extra_info("socket")
            assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
            if hasattr(socket, "TCP_USER_TIMEOUT"):
                assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 3000


@pytest.mark.linux
async def test_timeouts_of_a_connection_grow_with_its_round_trip(monkeypatch: pytest.MonkeyPatch):
    """The handshake has no time of its own here, so it can succeed only within the allowance."""
    monkeypatch.setattr("lockd.raft.transport.context.round_trip_s", lambda _: 20.0)
    monkeypatch.setattr("lockd.raft.transport.timeouts.HandshakeTimeout.seconds", 0.0)
    async with pair() as ((one, _), (two, _)):
        assert two._acceptor is not None
        for connection in (one._diallers[2]._connection, *two._acceptor._authenticated):
            assert connection is not None
            sock = connection._transport.get_extra_info("socket")
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 83_000


async def test_listen_address_can_differ_from_the_advertised_address():
    """This is needed for a forwarded port, or for a host name that resolves to loopback on the node itself."""

    told, bound = addresses_of(1, 2), addresses_of(1)[1]
    one, two = TcpLink(1, told, SECRET, listen=bound), TcpLink(2, told, SECRET)
    async with started(one, Events()), started(two, Events()):
        _, writer = await asyncio.open_connection(*bound)
        writer.close()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(*told[1])
        await async_eventually(lambda: one.connected(2))
    with pytest.raises(OSError, match=f"cannot listen for peers on {bound[0]}:{bound[1]}"):
        async with started(TcpLink(1, told, SECRET, listen=bound), Events()):
            await TcpLink(1, told, SECRET, listen=bound).start(Events())


async def test_error_for_a_port_in_use_includes_the_address():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        link = TcpLink(1, {1: ("127.0.0.1", port)}, SECRET)
        with pytest.raises(OSError, match=rf"127\.0\.0\.1:{port}.*in use"):
            await link.start(Events())
        await link.stop()


@pytest.mark.parametrize(
    ("me", "addresses", "secret", "complaint"),
    [
        (3, {1: ("h", 1)}, SECRET, "no entry for node 3"),
        (0, {0: ("h", 1)}, SECRET, "node IDs must be from 1 to"),
        (1, {1: ("h", 1)}, b"", "secret; it is empty"),
    ],
)
def test_peer_transport_rejects_an_invalid_node_id_or_an_empty_secret(me, addresses, secret, complaint):
    with pytest.raises(ValueError, match=complaint):
        TcpLink(me, addresses, secret)


def test_stopping_the_peer_transport_ends_its_connections_and_tasks():
    async def scenario():
        async with links(3, body=body_of(bytes(64 * CHUNK))) as nodes:
            await joined(nodes)
            async with aclosing(nodes[1][0].fetch(2, b"sha", 0)) as fetch:
                await anext(fetch)
                stranger = await Raw.dial(nodes[1][0])
                told = [list(events.told) for _, events in nodes.values()]
                for link, _ in nodes.values():
                    await link.stop()
                with pytest.raises(LinkError):
                    await exhaust(fetch)
            await stranger.ended()
            with pytest.raises(LinkError, match="not running"):
                await anext(nodes[1][0].fetch(2, b"sha", 0))
            assert asyncio.all_tasks() == {asyncio.current_task()}
            nodes[1][0].send(2, b"nobody hears")
            assert told[0] == nodes[1][1].told  # the first to stop: it was told of no other's end

    run_on("asyncio", scenario())


@pytest.mark.slow
async def test_peer_transport_closes_connections_accepted_during_its_shutdown():
    for _ in range(5):
        link = TcpLink(1, addresses_of(1), SECRET)
        await link.start(Events())
        dialled = [socket.create_connection(link._addresses[1]) for _ in range(3)]
        await asyncio.sleep(0)
        await asyncio.sleep(0)  # asyncio has accepted them and not yet made their transports
        await link.stop()
        for sock in dialled:
            sock.close()
    gc.collect()  # a socket left open would be complained of here
