"""Tests LockService.Watch, for both live and past events."""

import asyncio
import contextlib
from typing import Any

import grpc
import pytest

from lockd.server.services import watch as module
from lockd.serving.limits.scheduler import STARTS_PER_ITERATION
from lockd_client.proto import lockd_pb2 as pb
from tests.support.eventually import async_eventually
from tests.support.node import Refusal, StreamClient, running


async def events(talk: StreamClient, count: int) -> list[pb.Event]:
    found: list[pb.Event] = []
    while len(found) < count:
        found += (await talk.read()).events
    return found


async def test_watch_sends_the_current_revision_and_then_new_events():
    async with running() as node:
        await node.lock("a")
        async with node.watch() as watch:
            first = await watch.read()
            assert (list(first.events), first.revision) == ([], 1)
            await node.lock("b", owner="me")
            granted = (await events(watch, 1))[0]
            assert (granted.revision, granted.kind, granted.token) == (2, pb.EVENT_GRANTED, 2)
            assert (granted.owner, [want.name for want in granted.wants]) == ("me", ["b"])


async def test_watch_stream_delivers_past_and_live_events_without_waiting_for_the_periodic_timer(
    monkeypatch: pytest.MonkeyPatch,
):
    async with running() as node:
        await node.lock("a")
        await async_eventually(lambda: node.feed.revision == 1)
        monkeypatch.setattr(node.replica, "_run_periodic_work", lambda _now: None)
        await node.lock("b")
        async with node.watch(from_revision=1) as watch:
            first = await watch.read()
            assert ([event.token for event in first.events], first.revision) == ([1, 2], 2)
            await node.lock("c")
            assert [event.token for event in await events(watch, 1)] == [3]


async def test_watch_reports_the_lifecycle_events_of_a_lock_in_order():
    async with running() as node:
        async with node.watch("a") as watch:
            await watch.read()
            session = await node.open_session()
            held = await node.lock("a", lock_delay_ms=1)
            waiting = asyncio.ensure_future(node.lock("a", wait_ms=-1, session_id=session, mode=pb.SHARED))
            await node.waiters("a", 1)
            await node.lock("b")
            await node.lock("a", wait_ms=1)
            await node.unlock(token=held.token, force=True, reason="stuck", owner="operator")
            await waiting
            await node.call("CloseSession", session_id=session)
            told = await events(watch, 8)
        kinds = [pb.EventKind.Name(event.kind).removeprefix("EVENT_") for event in told]
        assert kinds == ["GRANTED", "WAITING", "WAITING", "LEFT", "BROKEN", "DELAY_ENDED", "GRANTED", "RELEASED"]
        assert (told[4].reason, told[4].by) == ("stuck", "operator")
        assert (told[6].session_id, told[6].wants[0].mode) == (session, pb.SHARED)


async def test_watch_resumes_from_the_given_revision():
    async with running() as node:
        for number in range(5):
            await node.lock(f"name{number}")
        async with node.watch(from_revision=3) as watch:
            message = await watch.read()
            assert [event.revision for event in message.events] == [3, 4, 5]
            assert message.revision == 5
            assert message.clock_ms > 0


async def test_watch_on_a_node_that_is_behind_reports_no_revision_before_its_start():
    async with running() as node:
        await node.lock("first")
        async with node.watch(from_revision=4) as watch:
            assert (await watch.read()).revision == 3
            for number in range(3):
                await node.lock(f"name{number}")
            assert [event.revision for event in (await watch.read()).events] == [4]


async def test_each_replayed_watch_response_carries_the_revision_of_its_last_event(monkeypatch):
    monkeypatch.setattr(module, "MESSAGE_BYTES_MAX", 100)

    async with running() as node:
        for number in range(20):
            await node.lock(f"name{number}")
        async with node.watch(from_revision=1) as watch:
            told: list[int] = []
            while len(told) < 20:
                message = await watch.read()
                told += [event.revision for event in message.events]
                assert message.revision == told[-1]
            assert told == list(range(1, 21))


async def test_busy_watch_combines_events_after_a_burst_but_sends_them_before_its_queue_overflows(monkeypatch):
    monkeypatch.setattr(module, "MESSAGE_INTERVAL_S", 3600)
    monkeypatch.setattr(module, "MESSAGE_BURST", 2)
    async with running(events_kept_max=8) as node, node.watch() as watch:
        await watch.read()
        for revision in (1, 2):
            await node.lock(f"name{revision}")
            assert [event.revision for event in (await watch.read()).events] == [revision]
        for revision in range(3, 8):
            await node.lock(f"name{revision}")
        assert [event.revision for event in (await watch.read()).events] == [3, 4, 5, 6, 7]


async def test_watch_from_a_compacted_revision_is_out_of_range():
    async with running(events_kept_max=3) as node:
        for number in range(5):
            await node.lock(f"name{number}")
        with pytest.raises(Refusal) as raised:
            await node.watch(from_revision=1).read()
        assert (raised.value.code, raised.value.reason) == (grpc.StatusCode.OUT_OF_RANGE, "COMPACTED")


async def test_watcher_over_the_limit_is_refused_until_another_leaves():
    async with running(watchers_max=1) as node:
        async with node.watch() as watch:
            await watch.read()
            with pytest.raises(Refusal) as raised:
                await node.watch().read()
            assert raised.value.code is grpc.StatusCode.RESOURCE_EXHAUSTED
            assert raised.value.message.startswith("watchers_max: 1 of 1 are in use")

        async def is_admitted() -> Any:
            async with node.watch() as another:
                try:
                    await another.read()
                except Refusal:
                    return False
                return True

        await async_eventually(is_admitted)


async def test_overlong_watch_prefix_is_refused():
    async with running() as node:
        with pytest.raises(Refusal) as raised:
            await node.watch("p" * 513).read()
        assert raised.value.message == "prefix has 513 bytes; the limit is 512"


async def test_a_node_that_stops_ends_its_watches():
    async with running() as node, node.watch() as watch:
        await watch.read()
        node.feed.end()
        with pytest.raises(Refusal) as raised:
            await watch.read()
        assert (raised.value.code, raised.value.reason) == (grpc.StatusCode.UNAVAILABLE, "STOPPING")


@pytest.mark.slow
async def test_watch_streams_that_replay_past_events_yield_to_the_event_loop(monkeypatch: pytest.MonkeyPatch):
    """The test counts the work done in one event-loop iteration, rather than timing it."""
    looked_at: list[int] = []
    part = module.Watches._encode

    def counted(self: module.Watches, event: Any, sees: Any, prefix: str) -> bytes:
        looked_at[-1] += 1
        return part(self, event, sees, prefix)

    monkeypatch.setattr(module.Watches, "_encode", counted)

    async def count_turns() -> None:
        while True:
            looked_at.append(0)
            await asyncio.sleep(0)

    async with running() as node:
        for number in range(300):
            await node.lock(f"name{number}")
        turns = asyncio.ensure_future(count_turns())
        async with contextlib.AsyncExitStack() as stack:
            watches = [await stack.enter_async_context(node.watch(from_revision=1)) for _ in range(30)]
            found = await asyncio.gather(*(events(watch, 300) for watch in watches))
        turns.cancel()
        assert all([event.revision for event in each] == list(range(1, 301)) for each in found)
        assert sum(looked_at) == 30 * 300
        assert max(looked_at) <= 2 * module.EVENTS_PER_START * STARTS_PER_ITERATION


async def test_encoded_event_contains_only_names_that_the_watcher_may_see():
    """Watchers with the same view share the encoded events. tests/server/test_access.py tests who may see what."""

    async with running() as node:
        wants = [pb.Want(name="a"), pb.Want(name="b")]
        await node.lock(wants=wants)
        node.replica.events.flush()
        (event,) = node.feed._retained
        everything, some = (
            node.watches._encode(event, sees, "") for sees in (lambda _: True, lambda name: name == "a")
        )
        again = node.watches._encode(event, lambda _: True, "")
        names = [
            [want.name for want in pb.WatchResponse.FromString(part).events[0].wants]
            for part in (everything, some, again)
        ]
        assert names == [["a", "b"], ["a"], ["a", "b"]]
