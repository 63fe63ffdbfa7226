"""Peers find each other while DNS is slow, down, or changing."""

import asyncio
import socket

import pytest

from lockd.raft.transport import LinkLimits, TcpLink
from lockd.raft.transport.resolver import Resolver
from tests.raft.transport.loops import on_each_loop, run_on
from tests.raft.transport.wire import SECRET, Events, addresses_of, body_of, exhaust, started
from tests.support.dns import fake_dns
from tests.support.eventually import async_eventually

HOST = "db2.lockd.test"


@pytest.mark.slow
@on_each_loop
def test_peer_dns_lookup_may_take_longer_than_the_handshake_timeout(loop):
    async def scenario():
        addresses, limits = addresses_of(1, 2), LinkLimits(handshake_s=0.5)
        one, events = TcpLink(1, {**addresses, 2: (HOST, addresses[2][1])}, SECRET, limits=limits), Events()
        two = TcpLink(2, addresses, SECRET)
        dns.answering.clear()
        async with started(two, Events(body_of(b"snapshot"))), started(one, events):
            asyncio.get_running_loop().call_later(2 * limits.handshake_s, dns.answering.set)
            assert await exhaust(one.fetch(2, b"sha", 0)) == b"snapshot"
            await async_eventually(lambda: one.connected(2))
            assert events.told == [("up", 2)]

    with fake_dns({HOST: "127.0.0.1"}) as dns:
        run_on(loop, scenario())
        assert dns.lookups == {HOST: 1}


@on_each_loop
def test_a_known_peer_is_redialled_without_waiting_for_dns(loop):
    """Fast failover depends on this: a refused connection is how followers learn that the leader has died."""

    async def scenario():
        addresses = addresses_of(1, 2)
        one, events = TcpLink(1, {**addresses, 2: (HOST, addresses[2][1])}, SECRET), Events()
        async with started(one, events):
            async with started(TcpLink(2, addresses, SECRET), Events()):
                await async_eventually(lambda: one.connected(2))
                dns.answering.clear()
                events.told.clear()
            await async_eventually(lambda: ("refused", 2) in events.told)
            async with started(TcpLink(2, addresses, SECRET), Events(body_of(b"snapshot"))):
                await async_eventually(lambda: one.connected(2))
                assert await exhaust(one.fetch(2, b"sha", 0)) == b"snapshot"

    with fake_dns({HOST: "127.0.0.1"}) as dns:
        run_on(loop, scenario())  # The link stops and the loop closes although a lookup still hangs.


def test_slow_dns_response_updates_the_cache_in_the_background():
    async def scenario():
        resolver = Resolver()
        assert await resolver.resolve(HOST) == ["127.0.0.1"]
        dns.answering.clear()
        dns.records[HOST] = "127.0.0.2"
        assert [await resolver.resolve(HOST) for _ in range(3)] == [["127.0.0.1"]] * 3
        await async_eventually(lambda: dns.lookups == {HOST: 2})
        dns.answering.set()
        await async_eventually(lambda: not resolver._running)
        dns.answering.clear()
        assert await resolver.resolve(HOST) == ["127.0.0.2"]

    with fake_dns({HOST: "127.0.0.1"}) as dns:
        asyncio.run(scenario())


def test_cached_peer_address_survives_a_dns_outage_but_not_removal_of_its_dns_record():
    async def scenario():
        resolver = Resolver()

        async def resolve_twice():
            await resolver.resolve(HOST)
            await async_eventually(lambda: not resolver._running)
            return await resolver.resolve(HOST)

        await resolve_twice()
        dns.is_down = True
        assert await resolve_twice() == ["127.0.0.1"]
        dns.is_down = False
        del dns.records[HOST]
        with pytest.raises(socket.gaierror, match=f"cannot resolve {HOST}: Name or service not known"):
            await resolve_twice()

    with fake_dns({HOST: "127.0.0.1"}) as dns:
        asyncio.run(scenario())


def test_resolving_an_invalid_host_name_raises_gaierror():
    with pytest.raises(socket.gaierror, match="not a valid host name"):
        asyncio.run(Resolver().resolve("a" * 70 + ".invalid"))
