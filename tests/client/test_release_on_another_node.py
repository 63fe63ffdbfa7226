"""Tests that a refusal is not trusted if the release before it had to be sent to another node."""

from lockd_client._engine.operation import Answer
from lockd_client._rpc import calls
from lockd_client.proto import lockd_pb2
from lockd_client.proto.lockd_pb2 import LockResponse, Result, UnlockResponse
from tests.client.engine_bench import GRANTED, Bench

UNAVAILABLE = 14


def test_refusal_by_the_former_node_is_checked_again_if_the_release_has_moved_to_the_leader():
    """Two streams do not answer in the order of the log, so the client's own hold may have caused the refusal."""
    bench = Bench("a:1", "l:9")
    bench.be_busy()
    bench.lock()
    former = bench.open(leader_id=2, leader_address="l:9")
    bench.say(former, Result(id=bench.out(former)[0].id, lock=GRANTED))
    call = calls.unlock(7)
    call.timeout, call.is_idempotent = 30, True
    bench.engine.release(call, "a", bench.time)
    operation = bench.lock()
    unlock, lock = bench.out(former)
    leader = bench.open(bench.engine.links.standby, node_id=2, leader_id=2, leader_address="l:9")

    bench.refuse(former, unlock, UNAVAILABLE, "NO_LEADER")
    bench.pass_time(1)
    (unlock,) = bench.out(leader)
    bench.say(leader, Result(id=unlock.id, unlock=UnlockResponse(outcome=lockd_pb2.RELEASED, released=True)))
    bench.say(former, Result(id=lock.id, lock=LockResponse(outcome=lockd_pb2.HELD_BY_OTHER)))

    early_result = operation.result
    assert early_result is None
    bench.pass_time(0)
    (again,) = bench.out(leader)
    bench.say(leader, Result(id=again.id, lock=GRANTED))
    assert isinstance(operation.result, Answer)
    assert operation.result.message.acquired
