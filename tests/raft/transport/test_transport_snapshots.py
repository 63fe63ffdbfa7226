"""Tests fetching snapshots over real sockets: resuming, refusals, broken connections and slow readers."""

import asyncio
import random
from collections.abc import AsyncIterator

import pytest

from lockd.proto import peers_pb2
from lockd.raft.errors import LinkError
from lockd.raft.transport import TcpLink
from lockd.raft.transport.frames import framed
from lockd.raft.transport.handshake import SNAPSHOT
from tests.raft.transport.loops import run_on
from tests.raft.transport.wire import CHUNK, SECRET, Events, Raw, addresses_of, body_of, exhaust, links, pair
from tests.support.eventually import async_eventually


@pytest.mark.slow_but_first
@pytest.mark.parametrize("offset", [0, 1, 3 * 1024 * 1024 + 7, 5 * 1024 * 1024])
async def test_a_snapshot_is_fetched_from_any_offset(offset):
    data = random.Random(5).randbytes(5 * 1024 * 1024)
    async with pair(body=body_of(data)) as ((one, _), _):
        assert await exhaust(one.fetch(2, b"sha", offset)) == data[offset:]


async def test_fetch_of_an_unknown_snapshot_is_refused():
    async with pair(body=body_of(b"")) as ((one, _), _):
        with pytest.raises(LinkError, match="node 2: peer refuses: no such snapshot"):
            await exhaust(one.fetch(2, b"other", 0))


async def test_snapshot_fetch_from_an_unreachable_peer_fails():
    link = TcpLink(1, addresses_of(1, 2), SECRET)
    await link.start(Events())
    with pytest.raises(LinkError, match="node 2"):
        await exhaust(link.fetch(2, b"sha", 0))
    await link.stop()


async def test_snapshot_fetch_requires_the_peer_secret():
    async with links(1, members=2, body=body_of(b"data")) as nodes:
        other = TcpLink(2, nodes[1][0]._addresses, b"guess")
        await other.start(Events())
        with pytest.raises(LinkError, match="node 1: peer refuses: no proof of the secret"):
            await exhaust(other.fetch(1, b"sha", 0))
        await other.stop()


async def test_interrupted_snapshot_fetch_raises_link_error():
    async with pair(body=body_of(bytes(20 * CHUNK), fail_at=8 * CHUNK)) as ((one, _), _):
        with pytest.raises(LinkError, match=r"closed early|reset"):
            await exhaust(one.fetch(2, b"sha", 0))


async def test_stalled_snapshot_fetch_times_out():
    async def silence(offset: int) -> AsyncIterator[bytes]:
        yield b"first"
        await asyncio.Event().wait()

    async with pair(body=lambda sha256, offset: silence(offset), fetch_silence_s=0.1) as ((one, _), _):
        fetch = one.fetch(2, b"sha", 0)
        assert await anext(fetch) == b"first"
        with pytest.raises(LinkError, match="timed out"):
            await anext(fetch)


@pytest.mark.slow
async def test_peer_is_limited_to_two_concurrent_snapshot_fetches():
    async with pair(body=body_of(bytes(200 * CHUNK))) as ((one, _), (two, _)):
        first, second = one.fetch(2, b"sha", 0), one.fetch(2, b"sha", 0)
        await anext(first)
        await anext(second)
        with pytest.raises(LinkError, match="too many snapshots at once"):
            await anext(one.fetch(2, b"sha", 0))
        await first.aclose()
        await second.aclose()
        assert two._acceptor is not None
        await async_eventually(lambda: two._acceptor is not None and two._acceptor.snapshot_count(1) == 0)
        assert len(await exhaust(one.fetch(2, b"sha", 0))) == 200 * CHUNK


@pytest.mark.slow
def test_slow_snapshot_fetch_applies_backpressure_to_the_sender():
    async def scenario():
        served = 0

        async def counted(offset: int) -> AsyncIterator[bytes]:
            nonlocal served
            for _ in range(400):
                served += 1
                yield bytes(CHUNK)

        async with pair(body=lambda sha256, offset: counted(offset)) as ((one, _), _):
            taken = ahead = 0
            async for _ in one.fetch(2, b"sha", 0):
                taken += 1
                for _ in range(20):  # the server gets many turns for each of ours
                    await asyncio.sleep(0)
                ahead = max(ahead, served - taken)
            assert taken == 400
            assert ahead * CHUNK <= 24 * 1024 * 1024  # the kernel's buffers, and a chunk or two of ours

    run_on("asyncio", scenario())


async def test_node_disconnects_a_peer_that_sends_two_snapshot_requests_on_one_connection():
    async with links(1, members=2, body=body_of(bytes(200 * CHUNK))) as nodes:
        raw = await Raw.authenticated(nodes[1][0], 2, SNAPSHOT)
        request = framed(peers_pb2.FetchSnapshot(sha256=b"sha").SerializeToString())
        raw.write(request + request)
        await raw.ended()
        assert nodes[1][1].frames == []
