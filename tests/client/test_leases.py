"""Checks when leases are renewed and lost, on a manual clock."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lockd_client._engine import losses
from lockd_client._engine.leases import Lease
from lockd_client._engine.renewals import LeaseSchedule
from lockd_client.clock import CLOCK_RATE_BOUND, MARGIN_S, deadline_of
from lockd_client.values import RenewAnswer, State

spans = st.floats(0, 86_400)


@given(sent=spans, remaining=spans, waited=spans, rate=st.floats(-CLOCK_RATE_BOUND, CLOCK_RATE_BOUND))
def test_local_deadline_never_exceeds_the_lease_despite_clock_drift(
    sent: float, remaining: float, waited: float, rate: float
) -> None:
    """On the cluster clock, the lease lasts at least `waited + remaining` after the request was sent.

    The local clock may run faster or slower than that by twice the assumed drift of each clock.
    """
    here = (waited + remaining) * (1 - CLOCK_RATE_BOUND) / (1 + rate)
    assert deadline_of(sent, remaining, waited) <= sent + here
    assert deadline_of(sent, remaining, waited) <= sent + remaining + waited - MARGIN_S


def lease(deadline: float = 29.0, *, renews: bool = True, ttl: float = 30.0) -> Lease:
    return Lease(ttl, deadline=deadline, sent=0.0, token=7, renews=renews)


def renewal(deadline: float, sent: float = 10.0) -> RenewAnswer:
    return RenewAnswer(renewed=True, lease_remaining=30, deadline=deadline, sent=sent)


def test_lease_is_renewed_at_a_third_of_its_ttl() -> None:
    held = lease()
    assert held.due() == 10.0
    assert held.renewed(renewal(39.0), 10.5)
    assert (held.deadline, held.due()) == (39.0, 20.0)


def test_lease_without_renewals_needs_no_wakeup_before_its_deadline() -> None:
    assert lease(renews=False).due() == 29.0
    assert lease(math.inf, ttl=0).due() == math.inf


def test_renewal_never_shortens_a_lease() -> None:
    held = lease()
    assert held.renewed(renewal(39.0), 10.5)
    assert held.renewed(renewal(35.0, sent=9.0), 11.0)
    assert held.deadline == 39.0


def test_renewal_does_not_extend_an_expired_lease() -> None:
    held = lease()
    assert not held.renewed(renewal(39.0), 29.0)
    assert held.deadline == 29.0


def test_client_does_not_count_a_lease_as_renewed_if_the_server_rejects_the_renewal() -> None:
    assert not lease().renewed(RenewAnswer(renewed=False, lease_remaining=0, deadline=-math.inf), 1.0)


def test_lost_lease_stays_lost_and_notifies_listeners_once() -> None:
    held = lease()
    told: list[State] = []
    held.listen(told.append)
    unheard = held.listen(told.append)
    unheard()
    held.lose(losses.NOT_HELD)
    held.lose(losses.CLIENT_CLOSED)
    assert held.loss is losses.NOT_HELD
    assert told == [State.LOST]
    assert held.has_expired(0.0)
    assert held.remaining(0.0) == 0.0
    assert not held.renewed(renewal(39.0), 1.0)


def test_client_reports_a_lease_as_suspended_while_less_than_a_third_of_its_ttl_remains() -> None:
    held = lease()
    told: list[State] = []
    held.listen(told.append)
    held.is_renewing = True  # and no answer comes
    assert (held.state(18.9), held.due()) == (State.CONNECTED, 19.0)
    held.notify(19.0)
    held.notify(19.1)
    assert (held.state(19.1), told, held.due()) == (State.SUSPENDED, [State.SUSPENDED], 29.0)
    assert held.renewed(renewal(48.0, sent=19.0), 20.0)
    held.notify(20.0)
    assert told == [State.SUSPENDED, State.CONNECTED]
    assert held.state(48.0) is State.LOST


def test_lease_without_auto_renewal_is_reported_as_connected_until_it_expires() -> None:
    assert [lease(renews=False).state(time) for time in (28.9, 29.0)] == [State.CONNECTED, State.LOST]
    assert lease(math.inf, ttl=0).state(1e9) is State.CONNECTED


def test_lease_is_renewed_only_while_progress_is_reported() -> None:
    held = Lease(30.0, deadline=29.0, sent=0.0, token=7, progress_within=12.0)
    assert held.wants_renewal(10.0)
    assert not held.wants_renewal(12.0)
    assert held.due() == 19.0  # no renewal is due any more
    held.progress(13.0)
    assert held.due() == 10.0
    assert held.wants_renewal(24.9)
    assert not held.wants_renewal(25.0)


@pytest.mark.parametrize(("time", "short"), [(0.0, False), (19.0, False), (19.1, True), (40.0, True)])
def test_lease_counts_as_about_to_expire_once_less_than_a_third_of_its_ttl_is_left(time: float, short: bool) -> None:
    assert lease().is_expiring(time) is short


def test_lease_renewal_schedule_returns_a_lease_only_once_it_is_due() -> None:
    upkeep, first, second = LeaseSchedule(), lease(), lease(renews=False)
    upkeep.keep(second)
    upkeep.keep(first)
    assert upkeep.next_due() == 10.0
    assert upkeep.take_due(9.0) == []
    assert upkeep.take_due(10.0) == [first]
    assert upkeep.take_due(10.0) == []
    first.is_renewing = True
    upkeep.keep(first)
    assert upkeep.next_due() == 19.0
    upkeep.forget(second)
    assert upkeep.take_due(30.0) == [first]
    assert upkeep.next_due() == math.inf


@given(st.lists(st.tuples(st.integers(0, 3), st.floats(0, 100)), max_size=200))
def test_lease_renewal_schedule_reports_the_earliest_deadline_after_any_sequence_of_changes(
    changes: list[tuple[int, float]],
) -> None:
    upkeep, leases = LeaseSchedule(), [lease(renews=False) for _ in range(4)]
    kept: dict[int, float] = {}
    for which, deadline in changes:
        if deadline < 20:
            upkeep.forget(leases[which])
            kept.pop(which, None)
        else:
            leases[which].deadline = kept[which] = deadline
            upkeep.keep(leases[which])
        assert upkeep.next_due() == min(kept.values(), default=math.inf)
