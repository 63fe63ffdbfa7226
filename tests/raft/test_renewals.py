"""Checks that routine renewals share log entries, that nothing else waits for them, and that they go first."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine.outcomes import Granted, Kept, NotHeld, Opened, Outcome, Renewed
from lockd.raft.errors import RaftError
from lockd.raft.proposal_queue import BATCH_BYTES, BATCH_WEIGHT, RENEWAL_SHARE, ProposalQueue
from lockd.raft.proposals import RENEWAL_QUEUE, split_into_proposals
from lockd.raft.renewal_delay import RenewalDelay
from tests.raft.cluster import Cluster, Member, Proposal, acquire

TTL_MS = 30_000
DELAY_S = RenewalDelay().max_s
AT_ONCE_S = 0.015
"""A call that is not delayed takes less than this much simulated time."""

Make = Callable[[c.CallId], c.Command]


def timed(
    cluster: Cluster, node: Member, make: Make, timeout_s: float = 5.0
) -> tuple[Outcome | RaftError | None, float]:
    """Makes a call, and returns its outcome and the simulated time that it took."""
    began, proposal = cluster.world.now, node.propose(make, timeout_s)
    cluster.until(lambda: proposal.outcome is not None)
    return proposal.outcome, cluster.world.now - began


def hold(cluster: Cluster, ttl_ms: int = TTL_MS) -> int:
    """Acquires a lock with a lease, and returns its fencing token."""
    granted, _ = timed(cluster, cluster.leader, lambda call: replace(acquire(call, 0), ttl_ms=ttl_ms))
    assert isinstance(granted, Granted)
    return granted.token


def leased(number: int) -> Make:
    return lambda call: replace(acquire(call, number), ttl_ms=TTL_MS)


def renew(token: int, ttl_ms: int = TTL_MS) -> Make:
    return lambda call: c.Renew(call=call, token=token, ttl_ms=ttl_ms, caller="test")


def due_for_renewal(ttl_ms: int = TTL_MS) -> tuple[Cluster, int]:
    """Returns a cluster and the token of a hold whose lease has two thirds of its TTL left."""
    cluster = Cluster()
    token = hold(cluster, ttl_ms)
    cluster.run(ttl_ms / 3000)
    return cluster, token


@pytest.mark.slow
def test_lease_renewals_through_all_nodes_are_batched_into_shared_log_entries():
    cluster = Cluster()
    grants = [cluster.leader.propose(leased(n)) for n in range(200)]
    cluster.run(10)
    before, renewals = cluster.leader.replica.journal.last, list[Proposal]()
    for number, grant in enumerate(grants):
        assert isinstance(grant.outcome, Granted)
        renewals.append(cluster.members[1 + number % 3].propose(renew(grant.outcome.token)))
        cluster.run(0.005)
    cluster.run(DELAY_S + AT_ONCE_S)
    assert [each.outcome for each in renewals] == [Renewed(TTL_MS)] * 200
    assert cluster.leader.replica.journal.last - before <= 12


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ttl_ms", "timeout_s", "delay_s"), [(TTL_MS, 5, DELAY_S), (9000, 5, 0.09), (TTL_MS, 0.5, 0.1)]
)
def test_batching_delays_a_lease_renewal_by_only_a_fraction_of_its_ttl_and_request_timeout(ttl_ms, timeout_s, delay_s):
    cluster, token = due_for_renewal(ttl_ms)
    outcome, took_s = timed(cluster, cluster.followers[0], renew(token, ttl_ms), timeout_s)
    assert outcome == Renewed(ttl_ms)
    assert delay_s <= took_s <= delay_s + 0.02 + AT_ONCE_S


@pytest.mark.slow
def test_non_urgent_session_keep_alive_is_delayed_for_batching():
    cluster = Cluster()
    opened, _ = timed(
        cluster, cluster.leader, lambda call: c.OpenSession(call=call, request=acquire(call, 0).request, ttl_ms=TTL_MS)
    )
    assert isinstance(opened, Opened)
    cluster.run(10)
    kept, took_s = timed(
        cluster, cluster.leader, lambda call: c.KeepAlive(call=call, caller="test", session=opened.session)
    )
    assert kept == Kept(TTL_MS)
    assert took_s >= DELAY_S


@pytest.mark.parametrize(
    ("after_s", "ttl_ms"),
    [(16, TTL_MS), (29.9, TTL_MS), (1, TTL_MS), (10, 2 * TTL_MS)],
    ids=["overdue", "nearly expired", "renewed a moment ago", "another TTL"],
)
@pytest.mark.slow
def test_early_late_or_ttl_changing_lease_renewal_is_not_delayed_for_batching(after_s, ttl_ms):
    cluster = Cluster()
    token = hold(cluster)
    cluster.run(after_s)
    outcome, took_s = timed(cluster, cluster.followers[0], renew(token, ttl_ms))
    assert outcome == Renewed(ttl_ms)
    assert took_s < AT_ONCE_S


def test_the_renewal_of_a_lock_that_is_not_held_is_answered_at_once():
    cluster = Cluster()
    outcome, took_s = timed(cluster, cluster.leader, renew(77))
    assert outcome == NotHeld()
    assert took_s < AT_ONCE_S


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
def test_lease_renewal_delayed_for_batching_is_committed_as_soon_as_another_request_arrives(is_leader):
    cluster, token = due_for_renewal()
    node = cluster.leader if is_leader else cluster.followers[0]
    renewal = node.propose(renew(token))
    cluster.run(0.05)
    assert renewal.outcome is None
    _, took_s = timed(cluster, node, lambda call: c.IsLocked(call=call, name="lock0"))
    assert took_s < AT_ONCE_S
    assert renewal.outcome == Renewed(TTL_MS)


@pytest.mark.slow
def test_full_batch_of_lease_renewals_is_committed_without_the_batching_delay():
    cluster, token = due_for_renewal()
    renewals = [cluster.followers[0].propose(renew(token)) for _ in range(RenewalDelay().count_max)]
    cluster.run(AT_ONCE_S)
    assert {each.outcome for each in renewals} == {Renewed(TTL_MS)}


@pytest.mark.slow
def test_a_delayed_renewal_survives_a_change_of_leader_and_lasts_its_whole_ttl():
    cluster, token = due_for_renewal()
    leader, node = cluster.leader, cluster.followers[0]
    sent, renewal = cluster.world.now, node.propose(renew(token))
    cluster.run(0.05)
    leader.kill()
    cluster.until(lambda: renewal.outcome is not None)
    assert renewal.outcome == Renewed(TTL_MS)
    cluster.until(lambda: token not in node.replica.state.holds, within=40)
    assert cluster.world.now >= sent + TTL_MS / 1000


def queued(commands: list[tuple[str, Make]]) -> ProposalQueue:
    """Returns a queue with one proposal for each (caller, command)."""
    queue = ProposalQueue()
    for number, (caller, make) in enumerate(commands):
        (proposal,) = split_into_proposals([make(c.CallId(1, 1, number))], "", caller)
        queue.put(proposal)
    return queue


def test_lease_renewals_overtake_queued_commands_without_starving_them():
    backlog: list[tuple[str, Make]] = [(f"new {n}", lambda call: acquire(call, call.number)) for n in range(1000)]
    queue = queued(backlog + [(f"holder {n}", renew(n)) for n in range(1000)])
    taken = queue.take(BATCH_BYTES, BATCH_WEIGHT)
    first = int(RENEWAL_SHARE * BATCH_WEIGHT)
    assert [each.commands[0].token for each in taken[:first] if isinstance(each.commands[0], c.Renew)] == list(
        range(first)
    )
    assert [each.queue_key for each in taken[first:]] == [f"new {n}" for n in range(BATCH_WEIGHT - first)]


def test_one_busy_caller_can_fill_all_the_space_left_in_a_log_entry_after_a_lease_renewal():
    queue = queued([("busy", lambda call: acquire(call, call.number))] * 1000 + [("holder", renew(1))])
    taken = queue.take(BATCH_BYTES, BATCH_WEIGHT)
    assert [each.queue_key for each in taken] == [RENEWAL_QUEUE, *["busy"] * (BATCH_WEIGHT - 1)]


def test_large_lock_listing_is_not_starved_by_a_backlog_of_lease_renewals():
    queue = queued([("reader", lambda call: c.ListHolds(call=call, limit=1000))] + [("holder", renew(1))] * 1000)
    assert queue.take(BATCH_BYTES, BATCH_WEIGHT)[-1].queue_key == "reader"
