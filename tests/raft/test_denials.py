"""Tests that a leader authorizes forwarded commands, because a follower may not have applied a revocation yet."""

import asyncio
from typing import Any

import pytest

from lockd.machine import commands as c
from lockd.machine.outcomes import Granted, Queued, Refusal
from lockd.raft.errors import OutcomeUnknown
from tests.raft.cluster import Cluster, Member


class FakeAuthorizer:
    """The authorizer of every member. It accepts each caller until a test revokes it."""

    def __init__(self, cluster: Cluster) -> None:
        self.shut_out: set[str] = set()
        self.asked: list[tuple[int, str, type | None]] = []
        for member in cluster.members.values():
            member.judge = lambda credential, command, id=member.id: self.judge(id, credential, command)  # type: ignore[misc]

    def judge(self, id: int, credential: str, command: c.Command | None) -> Refusal | None:
        self.asked.append((id, credential, type(command) if command else None))
        return Refusal.UNKNOWN_CALLER if credential in self.shut_out else None


@pytest.fixture
def cluster() -> Cluster:
    return Cluster(3)


@pytest.fixture
def court(cluster: Cluster) -> FakeAuthorizer:
    return FakeAuthorizer(cluster)


def open_session(member: Member) -> asyncio.Task[Any]:
    request = c.Request(c.Key("eve", c.FREE_ID + b"session"), b"asked", 240_000)
    ask = c.OpenSession(call=member.replica.calls.new_call(), request=request, ttl_ms=60_000)
    return member.process.start(member.replica.calls.propose(ask, None, "token:1"))


def asking(member: Member, number: int, wait_ms: int = 0, session: int = 0) -> c.Acquire:
    request = c.Request(c.Key("eve", c.FREE_ID + b"%d" % number), b"asked %d" % number, 240_000)
    wants = (c.Want("jobs", c.Mode.EXCLUSIVE),)
    call = member.replica.calls.new_call()
    return c.Acquire(call=call, request=request, wants=wants, wait_ms=wait_ms, session=session)


def start(member: Member, number: int, wait_ms: int = 0) -> asyncio.Task[Any]:
    return member.process.start(member.replica.calls.propose(asking(member, number, wait_ms), None, "token:1"))


def ended(cluster: Cluster, task: asyncio.Task[Any]) -> Any:
    cluster.until(task.done)
    return task.result()


def wait_in_line(cluster: Cluster, member: Member) -> list[Any]:
    """Queues a request behind a hold, and returns the list that collects its results."""
    told: list[Any] = []
    assert isinstance(ended(cluster, start(cluster.leader, 1)), Granted)
    member.process.call(lambda: member.replica.calls.submit(asking(member, 2, -1), told.append, None, "token:1"))
    cluster.until(lambda: told)
    assert isinstance(told[0], Queued)
    return told


def test_leader_denies_a_revoked_caller_that_a_follower_accepted(cluster: Cluster, court: FakeAuthorizer):
    follower, leader = cluster.followers[0], cluster.leader
    assert isinstance(ended(cluster, start(follower, 1)), Granted)
    assert (leader.id, "token:1", c.Acquire) in court.asked, "the command itself is judged"
    court.shut_out.add("token:1")
    assert ended(cluster, start(follower, 2)) is Refusal.UNKNOWN_CALLER
    assert ended(cluster, start(leader, 3)) is Refusal.UNKNOWN_CALLER, "and its own callers, once more"
    assert len(leader.replica.state.holds) == 1


def test_the_nodes_own_commands_need_no_credential(cluster: Cluster, court: FakeAuthorizer):
    follower = cluster.followers[0]
    assert isinstance(ended(cluster, start(follower, 1)), Granted)
    assert {credential for _, credential, kind in court.asked if kind is c.OpenNode} == {""}


def test_waiter_leaves_the_queue_if_its_resent_request_is_denied(cluster: Cluster, court: FakeAuthorizer):
    """The node has reported the denial, so nobody would be waiting for the grant."""
    follower = cluster.followers[0]
    told = wait_in_line(cluster, follower)
    court.shut_out.add("token:1")
    follower.process.call(follower.replica.calls.resend_all)
    cluster.until(lambda: len(told) == 2)
    assert isinstance(told[1], OutcomeUnknown), "what was skipped may have granted it"
    cluster.until(lambda: not cluster.leader.replica.state.waiters)


@pytest.mark.slow
def test_queued_wait_continues_after_its_credential_is_revoked(cluster: Cluster, court: FakeAuthorizer):
    """The front end closes the caller's connection, and that is what withdraws its earlier requests."""
    told = wait_in_line(cluster, cluster.followers[0])
    court.shut_out.add("token:1")
    cluster.run(3.0)
    assert len(told) == 1


def test_outcome_is_unknown_if_a_sessions_queued_lock_request_is_resent_after_access_is_revoked(
    cluster: Cluster, court: FakeAuthorizer
):
    """The first copy is still in the queue, because a request in a session is not withdrawn."""
    follower = cluster.followers[0]
    opened = ended(cluster, open_session(follower))
    assert isinstance(ended(cluster, start(cluster.leader, 1)), Granted)
    told: list[Any] = []
    waits = asking(follower, 2, -1, session=opened.session)
    follower.process.call(lambda: follower.replica.calls.submit(waits, told.append, None, "token:1"))
    cluster.until(lambda: told)
    court.shut_out.add("token:1")
    (parked,) = follower.replica.calls.batches.values()
    follower.process.call(lambda: follower.replica.calls._resend(parked))
    cluster.until(lambda: len(told) == 2)
    assert isinstance(told[1], OutcomeUnknown)
