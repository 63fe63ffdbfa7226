"""Tests LockService.Stream, which carries many concurrent operations and answers each as it finishes."""

import asyncio
from dataclasses import replace
from types import MappingProxyType, SimpleNamespace
from typing import Any

import grpc
import pytest

from lockd.access.authorization import AccessPolicy
from lockd.access.limits.long_calls import LongCalls
from lockd.config import Limits
from lockd.machine import commands as c
from lockd.machine.apply import apply
from lockd.machine.outcomes import Applied
from lockd.machine.state import State
from lockd.server.api import BY_FIELD
from lockd.server.services import stream as module
from lockd.serving.caller import Caller
from lockd.serving.limits.scheduler import STARTS_PER_ITERATION
from lockd.serving.limits.send_buffers import SendBuffers
from lockd.serving.limits.shared import SharedLimits
from lockd.serving.refusals import Refusals
from lockd_client.proto import lockd_pb2 as pb
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import Refusal, StreamClient, running


def lock(id: int, name: str, *, timeout_ms: int = 0, **fields: Any) -> pb.Operation:
    return pb.Operation(id=id, timeout_ms=timeout_ms, lock=pb.LockRequest(name=name, **fields))


def request_id(id: bytes) -> pb.RequestId:
    return pb.RequestId(id=id, not_after_ms=240_000)


def unlock(id: int, token: int) -> pb.Operation:
    return pb.Operation(id=id, unlock=pb.UnlockRequest(token=token))


def is_locked(id: int, name: str, *, timeout_ms: int = 0, **fields: Any) -> pb.Operation:
    return pb.Operation(id=id, timeout_ms=timeout_ms, is_locked=pb.IsLockedRequest(name=name, **fields))


def error(result: pb.Result) -> tuple[int, str, str]:
    assert result.WhichOneof("what") == "error", result
    return result.error.code, result.error.reason, result.error.message


async def test_every_stream_operation_gets_a_result_with_its_operation_id():
    async with running() as node:
        session = await node.open_session()
        operations = [
            lock(1, "a", session_id=session, agent="t1"),
            is_locked(2, "b"),
            pb.Operation(id=3, get=pb.GetRequest(name="a")),
            pb.Operation(id=4, list=pb.ListRequest()),
            pb.Operation(id=5, keep_alive=pb.KeepAliveRequest(session_id=session)),
            pb.Operation(id=6, open_session=pb.OpenSessionRequest(ttl_ms=5_000)),
            pb.Operation(id=7, check_token=pb.CheckTokenRequest(name="a", token=1)),
            pb.Operation(id=8, status=pb.StatusRequest()),
            pb.Operation(id=9, cancel=pb.CancelRequest(request=pb.RequestId(id=b"x"))),
            is_locked(10, "a", consistency=pb.STALE),
            pb.Operation(id=11, renew=pb.RenewRequest(token=99, ttl_ms=5_000)),
            unlock(12, 99),
            pb.Operation(id=13, close_session=pb.CloseSessionRequest(session_id=session)),
            pb.Operation(id=14, convert=pb.ConvertRequest(token=99, wants=[pb.Want(name="a")])),
            pb.Operation(id=15, take_over=pb.TakeOverRequest(token=99, ttl_ms=5_000)),
            pb.Operation(id=16, ask=pb.AskRequest(token=99)),
        ]
        async with node.stream(*operations) as talk:
            results = await talk.results(len(operations))
            assert talk.leader_address == "127.0.0.1:2080"
        for operation in operations:
            assert results[operation.id].WhichOneof("what") == operation.WhichOneof("what")
        assert results[1].lock.acquired
        assert [holder.name for holder in results[3].get.holders] == ["a"]
        assert results[8].status.leader_id == 1
        assert results[10].is_locked.HasField("staleness")
        assert {operation.WhichOneof("what") for operation in operations} == {
            field.name for field in pb.Operation.DESCRIPTOR.oneofs_by_name["what"].fields
        }


async def test_grpc_stream_returns_the_results_of_simultaneous_lock_requests_in_one_message():
    async with running() as node, node.stream(*(lock(number, f"name{number}") for number in range(50))) as talk:
        first = await talk.read()
        assert len(first.results) == 50


async def test_lock_operations_sent_in_one_grpc_message_are_committed_in_one_raft_log_entry(
    monkeypatch: pytest.MonkeyPatch,
):
    """Each operation has its own outcome, and a refused one does not affect the others."""
    batches: list[int] = []

    def counting(state: State, entry: c.Entry, term: int, reader: int) -> Applied:
        # The node also appends entries of its own at any time, to raise the version or to renew its lease.
        commands = entry.commands if isinstance(entry, c.Batch) else ()
        if count := sum(isinstance(command, c.Acquire | c.Release) for command in commands):
            batches.append(count)
        return apply(state, entry, term, reader)

    monkeypatch.setattr("lockd.raft.replica.apply", counting)

    async with running() as node:
        held = await node.lock("held")
        operations = [lock(number, f"name{number}") for number in range(50)]
        more = [lock(50, ""), lock(51, "held"), lock(52, "name0", wait_ms=-1), unlock(53, held.token), unlock(54, 99)]
        async with node.stream(*operations, *more) as talk:
            results = await talk.results(55)
        assert all(results[number].lock.acquired for number in range(50))
        assert error(results[50])[1] == "INVALID_ARGUMENT"
        assert (results[51].lock.outcome, results[52].lock.outcome) == (pb.HELD_BY_OTHER, pb.QUEUED)
        assert (results[53].unlock.released, results[54].unlock.outcome) == (True, pb.NOT_HELD)
        assert batches == [1, 54]


async def test_queued_lock_request_does_not_block_other_requests_on_the_same_grpc_stream():
    async with running() as node:
        held = await node.lock("a")
        async with node.stream(lock(1, "a", wait_ms=-1), lock(2, "a", wait_ms=-1)) as talk:
            queued = [await talk.result(), await talk.result()]
            assert [(result.id, result.lock.outcome) for result in queued] == [(1, pb.QUEUED), (2, pb.QUEUED)]
            assert [result.lock.queue_position for result in queued] == [0, 1]
            await talk.send(is_locked(3, "a"), unlock(4, held.token))
            results = await talk.results(3)
            assert results[3].is_locked.is_locked
            assert results[4].unlock.released
            assert results[1].lock.acquired


async def test_invalid_operation_on_a_grpc_stream_fails_without_affecting_the_other_operations():
    async with running() as node:
        await node.lock("held")
        wrong = [lock(1, ""), pb.Operation(id=2), lock(3, "held", wait_ms=-1), is_locked(4, "a", consistency=7)]
        async with node.stream(*wrong, is_locked(5, "held")) as talk:
            results = await talk.results(5)
            code = grpc.StatusCode.INVALID_ARGUMENT.value[0]
            assert error(results[1]) == (code, "INVALID_ARGUMENT", "name is empty; it must have 1 to 512 bytes")
            assert error(results[2]) == (
                code,
                "INVALID_ARGUMENT",
                "operations: 2 is of a kind that this node does not support",
            )
            assert results[3].lock.outcome == pb.QUEUED
            assert error(results[4])[2] == "consistency is 7; it must be 0 to 1"
            assert results[5].is_locked.is_locked
            await talk.send(is_locked(3, "a"), is_locked(5, "a"))
            results = await talk.results(2)
            assert error(results[3]) == (code, "INVALID_ARGUMENT", "operations.id: 3 is already in flight")
            assert results[5].WhichOneof("what") == "is_locked", "an id whose operation has ended may be used again"


@pytest.mark.slow
async def test_failure_to_encode_one_result_does_not_fail_other_operations_on_the_grpc_stream(monkeypatch):
    """After such a bug in lockd, the other operations of the message are answered, and the node keeps running."""
    broken = replace(BY_FIELD["is_locked"], encode=lambda _outcome, _clock_ms: {"is_locked": "no truth value"})
    monkeypatch.setitem(BY_FIELD, "is_locked", broken)

    async with running() as node, node.stream(lock(1, "a"), is_locked(2, "a"), lock(3, "b")) as talk:
        results = await talk.results(3)
        assert (results[1].lock.acquired, results[3].lock.acquired) == (True, True)
        assert error(results[2])[1:] == ("INTERNAL", "internal error in lockd: TypeError")
        await talk.send(lock(4, "c"))
        assert (await talk.result()).lock.acquired


async def test_stream_returns_a_state_machine_error_with_its_grpc_code_and_reason():
    async with (
        running() as node,
        node.stream(pb.Operation(id=1, keep_alive=pb.KeepAliveRequest(session_id=99))) as talk,
    ):
        code, reason, _ = error(await talk.result())
        assert (code, reason) == (grpc.StatusCode.FAILED_PRECONDITION.value[0], "SESSION_ENDED")


async def test_operation_without_a_leader_fails_after_timeout_ms():
    async with (
        running(leads=False) as node,
        node.stream(lock(1, "a", timeout_ms=50), is_locked(2, "a", timeout_ms=50)) as talk,
    ):
        results = await talk.results(2)
        assert [error(results[id])[1] for id in (1, 2)] == ["NO_LEADER", "NO_LEADER"]
        assert talk.leader_address == ""


async def test_leader_answers_no_read_from_its_own_state_unless_it_may_be_stale(monkeypatch):
    """A leader whose entries are not committed may have been replaced without knowing it."""
    reads = [
        is_locked(1, "a"),
        pb.Operation(id=2, get=pb.GetRequest(name="a")),
        pb.Operation(id=3, list=pb.ListRequest()),
        pb.Operation(id=4, check_token=pb.CheckTokenRequest(name="a", token=1)),
    ]
    async with running() as node:
        assert node.replica.is_leader
        monkeypatch.setattr(type(node.replica.calls), "submit_all", lambda *_: None)
        async with node.stream(*reads, is_locked(5, "a", consistency=pb.STALE)) as talk:
            assert (await talk.result()).id == 5


@pytest.mark.slow
async def test_timeout_ms_does_not_limit_a_lock_wait():
    async with running() as node:
        held = await node.lock("a")
        bound = 1_000  # long enough for the work on a busy machine
        operations = lock(1, "a", timeout_ms=bound, wait_ms=60_000), lock(2, "a", timeout_ms=bound, wait_ms=-1)
        async with node.stream(*operations) as talk:
            assert [(await talk.result()).lock.outcome for _ in range(2)] == [pb.QUEUED, pb.QUEUED]
            await async_eventually(lambda: node.admission.clock_ms > held.clock_ms + bound)
            await node.unlock(token=held.token)
            assert (await talk.result()).lock.acquired


# -- how a stream ends


async def test_client_that_half_closes_its_stream_still_gets_all_results():
    async with running() as node:
        held = await node.lock("a")
        async with node.stream(lock(1, "a", wait_ms=-1), is_locked(2, "a")) as talk:
            await talk.call.done_writing()
            assert (await talk.results(2))[1].lock.outcome == pb.QUEUED
            await node.unlock(token=held.token)
            assert (await talk.result()).lock.acquired
            with pytest.raises(EOFError):
                await talk.read()
            assert await talk.call.code() is grpc.StatusCode.OK


@pytest.mark.slow
async def test_lost_stream_withdraws_its_waiters_unless_they_have_a_session_and_a_request_id():
    async with running() as node:
        await node.lock("a")
        session = await node.open_session()
        async with node.stream(
            lock(1, "a", wait_ms=-1, request=request_id(b"1")),
            lock(2, "a", wait_ms=-1, session_id=session),
            lock(3, "a", wait_ms=-1, session_id=session, request=request_id(b"3"), owner="stays"),
        ) as talk:
            await talk.results(3)
            await node.waiters("a", 3)
        left = await node.waiters("a", 1)
        assert left.waiters[0].owner == "stays"
        await async_eventually(lambda: not node.streams._open)
        assert not node.admission.caller_limits.in_flight


async def test_unsent_grant_is_released_at_a_disconnection_unless_it_has_a_session_and_a_request_id():
    """The client disconnected while the answer was still waiting to be sent."""

    class Connection:
        """Fakes a connection that accepts only one message."""

        def __init__(self) -> None:
            self.requests: asyncio.Queue[pb.StreamRequest | None] = asyncio.Queue()
            self.is_stuck = asyncio.Event()

        async def send(self, data: bytes) -> None:
            self.is_stuck.set()
            await asyncio.Event().wait()

    async with running() as node:
        connection = Connection()
        session = await node.open_session()
        connection.requests.put_nowait(pb.StreamRequest(operations=[lock(1, "sent")]))
        serving = asyncio.ensure_future(node.streams.Stream(connection.requests.get, Caller("peer"), connection.send))
        await connection.is_stuck.wait()
        more = [lock(2, "unsent"), lock(3, "in session", session_id=session, request=request_id(b"a" * 16))]
        more.append(lock(4, "in session, without an id", session_id=session))
        connection.requests.put_nowait(pb.StreamRequest(operations=more))
        await async_eventually(lambda: len(node.replica.state.holds) == 4)
        serving.cancel()

        async def held() -> Any:
            page = await node.call("List")
            return {holder.name for holder in page.holders} == {"sent", "in session"}

        await async_eventually(held)


async def test_malformed_request_ends_the_grpc_stream_with_invalid_argument():
    async with running() as node:
        call: Any = node.channel.stream_stream("/lockd.v1.LockService/Stream")()
        talk = StreamClient(call)
        await call.write(pb.StreamRequest(operations=[is_locked(1, "a")]).SerializeToString())
        assert pb.StreamResponse.FromString(await talk.read()).results[0].id == 1
        await call.write(b"\x0a\x01\xff")
        with pytest.raises(Refusal) as raised:
            await talk.read()
        assert (raised.value.code, raised.value.reason) == (grpc.StatusCode.INVALID_ARGUMENT, "INVALID_ARGUMENT")
        assert raised.value.message.startswith("StreamRequest does not decode")


async def test_stopping_node_answers_pending_operations_and_ends_its_streams():
    async with running() as node:
        await node.lock("a")
        async with node.stream(lock(1, "a", wait_ms=-1, request=request_id(b"1"))) as talk, node.stream() as idle:
            await talk.result()
            node.admission.is_stopping = True
            node.streams.end()
            node.replica.calls.end_waiting_calls()
            assert error(await talk.result())[1] == "WAITS_ELSEWHERE"
            for each in (talk, idle, node.stream()):
                with pytest.raises(Refusal) as raised:
                    await each.read()
                assert (raised.value.code, raised.value.reason) == (grpc.StatusCode.UNAVAILABLE, "STOPPING")


# -- limits


async def test_node_yields_to_the_event_loop_between_batched_list_requests_that_allow_stale_reads():
    """A stale List scans thousands of names at once, and 300 of them in one message once stalled a node for seconds."""

    async with running() as node:
        count, turns = 8, 0
        began: set[int] = set()

        async def count_turns() -> None:
            nonlocal turns
            while True:
                turns += 1
                await asyncio.sleep(0)

        read_stale = node.admission.read_stale

        def noting(*asked: Any) -> Any:
            began.add(turns)
            return read_stale(*asked)

        node.admission.read_stale = noting  # type: ignore[assignment]
        lists = [pb.Operation(id=id, list=pb.ListRequest(consistency=pb.STALE)) for id in range(count)]
        counting = asyncio.ensure_future(count_turns())  # before the first may begin
        async with node.stream(*lists) as talk:
            await talk.results(count)
        counting.cancel()
        assert len(began) == count


async def test_keep_alive_is_admitted_at_the_callers_call_limit():
    """Otherwise lock requests on one stream could make the same caller's sessions on another stream expire."""

    async with running(leads=False, calls_per_caller_max=2) as node:
        locks = [lock(id, "a", timeout_ms=60_000) for id in range(3)]
        async with node.stream(*locks) as full, node.stream() as other:
            await async_eventually(lambda: sum(node.admission.caller_limits.in_flight.values()) == 2)
            keep = pb.Operation(id=1, timeout_ms=50, keep_alive=pb.KeepAliveRequest(session_id=1))
            await other.send(keep)
            assert error(await other.result())[1] == "NO_LEADER", "it was taken in"
            assert sum(node.admission.caller_limits.in_flight.values()) == 2, "and the third lock was not"
            full.call.cancel()
        await async_eventually(lambda: not node.admission.caller_limits.in_flight)


def test_message_with_many_operations_yields_to_the_event_loop():
    """Otherwise twenty thousand locally answered operations would run without a break."""
    count = 4 * STARTS_PER_ITERATION
    turns = 0
    seen: set[int] = set()

    class Looking:
        addresses = MappingProxyType({1: ""})

        def status(self, caller: Caller) -> pb.StatusResponse:
            seen.add(turns)
            return pb.StatusResponse()

    class Roomy:
        limits, policy = Limits(), AccessPolicy(None, State)
        grpc_calls = LongCalls(10, is_http=False)
        clock_ms = 0
        replica = SimpleNamespace(calls=SimpleNamespace(new_call=None), has_slow_disk=False, leader=1, state=State())

        @property
        def caller_limits(self) -> Roomy:
            return self

        def capacity(self, key: str, *, has_priority: bool = False) -> int:
            return count

    async def run() -> None:
        nonlocal turns
        status = [pb.Operation(id=id, status=pb.StatusRequest()) for id in range(count)]
        messages = [pb.StreamRequest(operations=status), None]
        answered: list[bytes] = []

        async def receive() -> Any:
            return messages.pop(0)

        async def send(data: bytes) -> None:
            answered.append(data)

        no_admission: Any = Roomy()
        looking: Any = Looking()
        streams = module.Streams(no_admission, looking, Refusals(), SharedLimits(SendBuffers(1024 * 1024)))
        stream = asyncio.ensure_future(streams.Stream(receive, Caller("test"), send))
        while not stream.done():
            turns += 1
            await asyncio.sleep(0)
        await stream
        assert sum(len(pb.StreamResponse.FromString(data).results) for data in answered) == count

    asyncio.run(run())
    assert len(seen) >= 4


async def test_server_pauses_a_client_stream_that_keeps_exceeding_its_concurrent_operation_limit(monkeypatch):
    monkeypatch.setattr(module, "REFUSED_PAUSE_S", TIMEOUT_S)

    async with running(stream_operations_max=1) as node:
        await node.lock("held")
        more = [lock(id, "more") for id in range(2, 2 + module.REFUSALS_PER_PAUSE)]
        async with node.stream(lock(1, "held", wait_ms=-1), *more) as talk:
            results = await talk.results(1 + len(more))
            assert error(results[2])[1] == "LIMIT_REACHED"
            await talk.send(pb.Operation(id=99, status=pb.StatusRequest()))
            answer = asyncio.ensure_future(talk.result())
            for _ in range(20):
                await node.get("held")
            assert not answer.done()
            answer.cancel()


async def test_grpc_stream_at_its_pending_request_limit_refuses_locks_but_allows_unlocks():
    async with running(stream_operations_max=1) as node:
        held = await node.lock("a")
        async with node.stream(lock(1, "a", wait_ms=-1), lock(2, "b"), unlock(3, held.token)) as talk:
            assert error((await talk.results(1))[2])[1:] == (
                "LIMIT_REACHED",
                "stream_operations_max: 1 of 1 are in use; try again later",
            )
            assert (await talk.result()).lock.outcome == pb.QUEUED
            rest = await talk.results(2)
            assert (rest[1].lock.acquired, rest[3].unlock.released) == (True, True)


async def test_streams_over_the_limit_are_refused():
    async with running(streams_max=1) as node, node.stream(is_locked(1, "a")) as talk:
        await talk.result()
        with pytest.raises(Refusal) as raised:
            await node.stream().read()
        assert raised.value.code is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert raised.value.message.startswith("streams_max: 1 of 1 are in use")


async def test_stream_applies_backpressure_to_a_client_that_reads_slowly(monkeypatch):
    """The client's requests wait on its side of the connection, and none is lost."""
    monkeypatch.setattr(module, "UNSENT_BYTES_MAX", 1_000)
    monkeypatch.setattr(module, "MESSAGE_BYTES_MAX", 500)

    async with running() as node:
        is_free, sent = asyncio.Event(), []
        requests: asyncio.Queue[pb.StreamRequest | None] = asyncio.Queue()

        async def send(data: bytes) -> None:
            await is_free.wait()
            sent.append(pb.StreamResponse.FromString(data))

        status = [pb.Operation(id=number, status=pb.StatusRequest()) for number in range(100)]
        requests.put_nowait(pb.StreamRequest(operations=status))
        requests.put_nowait(None)
        serving = asyncio.ensure_future(node.streams.Stream(requests.get, Caller("peer"), send))
        await async_eventually(lambda: node.streams._open)
        (stream,) = node.streams._open
        await async_eventually(lambda: stream._drained is not None and stream._unsent > 1_000)
        assert requests.qsize() == 1
        assert stream._unsent < 1_200
        is_free.set()
        await serving
        assert [result.id for message in sent for result in message.results] == list(range(100))
        assert all(message.ByteSize() < 600 for message in sent)
