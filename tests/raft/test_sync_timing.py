"""Tests that skipping the CPU clock after quick syncs does not change the verdict on a disk."""

import pytest

from lockd.raft.succession.disk_health import QUICK_SYNC_S, SYNCS_KEPT, DiskHealth


def test_slow_disk_detection_skips_measuring_cpu_time_while_disk_syncs_are_fast():
    disk = DiskHealth()
    for _ in range(SYNCS_KEPT):
        disk.note_sync(QUICK_SYNC_S)
    assert not disk.needs_cpu_time
    disk.note_sync(2 * QUICK_SYNC_S)
    assert disk.needs_cpu_time


@pytest.mark.parametrize("period", [1, 3, SYNCS_KEPT - 1, SYNCS_KEPT, SYNCS_KEPT + 1])
def test_time_spent_waiting_for_a_cpu_does_not_make_disk_syncs_look_slow(period):
    disk = DiskHealth()
    for wait_s in [0.0] * SYNCS_KEPT + ([0.5] + [0.0] * (period - 1)) * 10:
        disk.note_sync(0.001 + wait_s, wait_s if disk.needs_cpu_time else 0.0)
        assert (disk.sync_s or 0.0) < QUICK_SYNC_S
