"""Tests the verdict on a disk and the policy for automatic transfers, without a cluster."""

import pytest

from lockd.raft.succession.disk_health import DiskHealth
from lockd.raft.succession.policy import (
    PINNED_S,
    RECOVERY_S,
    SETBACK_EXPIRY_S,
    WAIT_S,
    Fitness,
    Policy,
    Reason,
    Transfer,
)

FAST, SLOW = Fitness(sync_s=0.001), Fitness(sync_s=0.2, is_slow=True)
PREFERRED = FAST._replace(priority=5)


def verdicts(syncs_ms, quorum_s, pause_s):
    disk, now, found = DiskHealth(), 0.0, []
    for sync_ms in [1] * 8 + syncs_ms:
        disk.note_sync(sync_ms / 1000)
        now += sync_ms / 1000 + pause_s
        disk.judge(now, quorum_s)
        found.append(disk.is_slow)
    return found


def first_transfer(policy, reports, start=0, seconds=1000, *, steps_aside=True):
    """Lets node 1 lead, and returns its first transfer and the seconds until then. A report of None is missing."""
    known = {node: report for node, report in enumerate(reports, 1) if report}
    for elapsed in range(seconds):
        policy.observe(start + elapsed, 1, len(reports), known)
        if transfer := policy.decide(start + elapsed, range(2, len(reports) + 1), steps_aside=steps_aside):
            return transfer, elapsed
    return None, None


@pytest.mark.parametrize("pause_s", [0.01, 0.4, 5.0])
@pytest.mark.parametrize(
    ("syncs_ms", "quorum_s", "is_slow"),
    [
        pytest.param([200] * 20, 0.001, True, id="every sync"),
        pytest.param([1, 1, 200] * 20, 0.001, True, id="every third sync"),
        pytest.param([30_000] + [1] * 20, 0.001, False, id="one sync"),
        pytest.param([900] * 6 + [1] * 20, 0.001, False, id="a burst"),
        pytest.param(([500] + [1] * 9) * 20, 0.001, False, id="rare spikes"),
        pytest.param([450] * 50, 0.3, False, id="slow everywhere"),
        pytest.param([8] * 500, 0.0001, False, id="slower but fast"),
        pytest.param([200] * 50, None, False, id="no quorum to compare with"),
    ],
)
def test_disk_is_slow_only_if_it_stays_far_slower_than_the_quorum(syncs_ms, quorum_s, is_slow, pause_s):
    assert any(verdicts(syncs_ms, quorum_s, pause_s)) == is_slow


def test_disk_stays_marked_slow_until_its_sync_time_is_well_below_the_threshold():
    assert verdicts([200] * 20 + [30] * 20, 0.01, 0.1)[-1]
    assert not verdicts([200] * 20 + [15] * 8, 0.01, 0.1)[-1]


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        pytest.param([FAST, FAST, FAST], None, id="equal"),
        pytest.param([SLOW, FAST, PREFERRED], Transfer(3, Reason.SLOW_DISK), id="slow leader"),
        pytest.param([SLOW._replace(priority=9), FAST, FAST], Transfer(2, Reason.SLOW_DISK), id="health first"),
        pytest.param([SLOW, FAST, None], None, id="the quorum needs the slow disk"),
        pytest.param([SLOW, SLOW, FAST], None, id="two slow of three"),
        pytest.param([SLOW, SLOW, FAST, FAST, FAST], Transfer(3, Reason.SLOW_DISK), id="two slow of five"),
        pytest.param([FAST, FAST._replace(priority=1), PREFERRED], Transfer(3, Reason.PRIORITY), id="highest"),
        pytest.param([FAST, None, PREFERRED], Transfer(3, Reason.PRIORITY), id="one node silent"),
        pytest.param([PREFERRED, PREFERRED, FAST], None, id="tie"),
        pytest.param([FAST, PREFERRED._replace(sync_s=0.2), FAST], None, id="preferred but turning slow"),
        pytest.param([FAST, PREFERRED._replace(can_lead=False), FAST], None, id="preferred but stopping"),
    ],
)
def test_leadership_transfer_target_is_chosen_by_health_and_then_priority(reports, expected):
    assert first_transfer(Policy(1), reports, seconds=60)[0] == expected


def test_slow_leader_keeps_leadership_if_automatic_transfer_is_disabled():
    assert first_transfer(Policy(1), [SLOW, FAST, FAST], seconds=60, steps_aside=False)[0] is None


def test_operator_chosen_leader_ignores_priorities_for_a_time_but_steps_down_if_slow():
    for own, expected_s in ((FAST, PINNED_S), (SLOW, 3)):
        policy = Policy(1)
        policy.pin(0)
        assert first_transfer(policy, [own, PREFERRED, FAST])[1] == expected_s


def test_preferred_node_waits_longer_each_time_that_it_loses_leadership():
    policy, now, waits = Policy(1), 0, []
    for led_s in [1] * 6 + [SETBACK_EXPIRY_S, 1]:
        waits.append(first_transfer(policy, [FAST, PREFERRED, FAST], now)[1])
        policy.observe(now + waits[-1], 2, 3, {})
        now += waits[-1] + led_s
    assert waits == [WAIT_S, 15, 45, 135, 405, 600, 600, 15]


def test_node_whose_disk_has_recovered_does_not_take_leadership_at_once():
    policy = Policy(1)
    policy.observe(0, 1, 3, {1: FAST, 2: SLOW, 3: FAST})
    assert first_transfer(policy, [FAST, PREFERRED, FAST])[1] == RECOVERY_S


def test_recovered_disk_is_no_longer_marked_slow_even_while_another_node_is_down():
    disk = DiskHealth()
    for sync_s, quorum_s, is_slow in ((0.2, 0.008, True), (0.2, None, True), (0.008, None, False)):
        for now in range(20):
            disk.note_sync(sync_s)
            disk.judge(now, quorum_s)
        assert disk.is_slow == is_slow
