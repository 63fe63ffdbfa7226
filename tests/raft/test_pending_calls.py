"""Tests calls whose callers go away before they are answered, on real replicas in simulated time."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from lockd.machine import commands as c
from lockd.machine.outcomes import Answer, Granted, Queued
from lockd.raft.errors import NoLeader, OutcomeUnknown
from lockd.raft.pending_calls import REDIRECTED_MAX, RESENT_MAX, CallResult, PendingCalls, Timeout
from lockd.raft.withdrawals import RECONNECT_WITHIN_S
from tests.raft.cluster import Cluster, Member, acquire

NAME = "wanted"
WORK_S = 3.0


def asking(calls: PendingCalls, number: int, wait_ms: int = 0) -> c.Acquire:
    request = c.Request(c.Key("test", c.FREE_ID + b"%d" % number), b"asked %d" % number, 240_000)
    wants = (c.Want(NAME, c.Mode.EXCLUSIVE),)
    return c.Acquire(call=calls.new_call(), request=request, wants=wants, wait_ms=wait_ms)


def start(member: Member, number: int, wait_ms: int = 0) -> asyncio.Task[Any]:
    """Starts a call that has no timeout."""
    calls = member.replica.calls
    return member.process.start(calls.propose(asking(calls, number, wait_ms), None))


@pytest.fixture
def cluster() -> Cluster:
    return Cluster(3)


def test_cancelled_lock_call_leaves_the_wait_queue_after_the_reconnect_grace_period(cluster: Cluster):
    node = cluster.leader
    start(node, 1)
    waiting = start(node, 2, wait_ms=-1)
    cluster.until(lambda: node.replica.state.waiters)
    node.process.call(waiting.cancel)
    cluster.run(RECONNECT_WITHIN_S / 2)
    assert node.replica.state.waiters  # its client may come back through another node
    cluster.until(lambda: not node.replica.state.waiters)
    cluster.until(lambda: not len(node.replica.calls))


@pytest.mark.slow
def test_a_caller_that_is_cancelled_as_its_grant_arrives_holds_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
):
    """The outcome has arrived, but the task has not resumed yet."""
    node = cluster.leader
    task: list[asyncio.Task[Any]] = []
    answer_all = PendingCalls.answer_all

    def cancelled_at_once(calls: PendingCalls, given: Sequence[Answer]) -> None:
        answer_all(calls, given)
        if task and any(isinstance(each.outcome, Granted) for each in given):
            task[0].cancel()

    monkeypatch.setattr(PendingCalls, "answer_all", cancelled_at_once)
    task.append(start(node, 1))
    cluster.until(lambda: node.replica.state.holds)
    cluster.until(lambda: not node.replica.state.holds)
    assert task[0].cancelled()


def test_follower_resends_a_waiting_lock_request_until_the_leader_answers(cluster: Cluster):
    """A snapshot may have skipped the call's answer, and the resent command may be lost too."""
    follower = cluster.followers[0]
    start(cluster.leader, 1)
    done: list[Any] = []
    calls = follower.replica.calls
    follower.process.call(lambda: calls.submit(asking(calls, 2, wait_ms=-1), done.append, None))
    cluster.until(lambda: done)
    assert isinstance(done[0], Queued)
    leader = (cluster.leader.id, cluster.leader.replica.engine.term)
    calls.resend_all()
    (queued,) = calls.batches.values()
    assert queued.is_queued
    (command,) = queued.commands.values()
    assert [one.commands for one in calls.take_unsent(leader, 1000.0)] == [[command]]
    assert [one.commands for one in calls.take_unsent(leader, 1001.0)] == [[command]]  # the first was lost
    calls.answer_all([Answer(command.call, done[0])])
    assert calls.take_unsent(leader, 1002.0) == []
    assert len(calls) == 1  # The call is still waiting for the lock.


def test_follower_resends_pending_calls_in_limited_batches_but_keep_alives_at_once(cluster: Cluster):
    calls, leader = cluster.followers[0].replica.calls, cluster.leader.id
    commands: list[c.Command] = [asking(calls, number) for number in range(REDIRECTED_MAX + 10)]
    renewal = c.KeepAlive(call=calls.new_call(), caller="test", session=1)
    for command in list[c.Command]([*commands, renewal]):
        calls.submit(command, lambda _: None, None)

    def sent(term: int, now: float) -> list[c.Command]:
        return [command for proposal in calls.take_unsent((leader, term), now) for command in proposal.commands]

    assert sent(1, 1000.0) == [*commands, renewal]
    assert sent(1, 1001.0) == [*commands[:RESENT_MAX], renewal]
    assert sent(2, 1002.0) == [*commands[:REDIRECTED_MAX], renewal]
    assert sent(2, 1002.2) == commands[REDIRECTED_MAX:]


@pytest.mark.slow
def test_partitioned_follower_keeps_only_one_pending_request_for_its_own_lease(cluster: Cluster):
    follower = cluster.followers[0]
    cluster.isolate(follower)
    for number in range(5):
        start(follower, number)
        cluster.run(4.0)
    asked = [errand.commands[number] for number, errand in follower.replica.calls.batches.items()]
    assert len([command for command in asked if isinstance(command, c.OpenNode)]) == 1


@pytest.mark.slow
def test_replica_returns_the_results_of_a_batch_of_requests_in_one_batch(cluster: Cluster):
    """This also holds through a follower, and calls that time out fail together."""
    for node in (cluster.leader, cluster.followers[0]):
        heard: list[Sequence[CallResult]] = []
        node.process.call(ask_together, node, heard, range(node.id * 100, node.id * 100 + 10))
        cluster.until(lambda heard=heard: heard)  # type: ignore[misc]
        assert [type(outcome) for _, outcome in heard[0]] == [Granted] * 10
        assert [number for number, _ in heard[0]] == sorted(number for number, _ in heard[0])
    cluster.isolate(node)
    heard = []
    node.process.call(ask_together, node, heard, range(900, 910))
    cluster.run(WORK_S + 0.1)
    assert [type(outcome) for told in heard for _, outcome in told] in ([OutcomeUnknown] * 10, [NoLeader] * 10)
    cluster.heal()
    cluster.until(lambda: not len(node.replica.calls))
    assert len(node.replica.state.holds) == 20


def ask_together(node: Member, heard: list[Sequence[CallResult]], locks: range) -> None:
    calls = node.replica.calls
    calls.submit_all([acquire(calls.new_call(), lock) for lock in locks], Timeout(WORK_S), heard.append)
