"""Tests that a cancellation and a pause hold for all hosts of a crontab."""

import pytest

from tests.cron.hosts import KEY, UNTIL_GO

pytestmark = pytest.mark.slow


def test_one_cancel_ends_a_hung_job_on_all_hosts_and_a_pause_skips_only_its_own_time(hosts, lockd_server, lockd_client):
    hosts.write(a=f"echo $LOCKD_RUN_KEY >> starts; {UNTIL_GO}")
    for _ in range(3):
        hosts.start()
    hosts.reach()
    hosts.wait_for(f"a: started {KEY}")
    lockd_server.until_waiting("a", 2)
    assert lockd_client.cancel_run("a", reason="it hangs", owner="ann").confirmed
    assert all(
        line.endswith("by ann: it hangs") for line in hosts.wait_for(f"a: skipped {KEY}: cancelled at ", count=2)
    )
    assert hosts.started[0].stop() == 0
    hosts.start().wait_for(f"a: skipped {KEY}: cancelled at ")

    hosts.go()
    assert lockd_client.pause_job("a", 3_600, reason="repairs")
    hosts.reach("2024-01-02T04:00")
    hosts.wait_for("a: skipped 2024-01-02T04:00: paused until ", count=3)
    assert lockd_client.resume_job("a")
    hosts.start().wait_for("a: skipped 2024-01-02T04:00: paused until ")
    hosts.reach("2024-01-03T04:00")
    hosts.wait_for("a: finished 2024-01-03T04:00")
    assert hosts.read("starts").split() == [KEY, "2024-01-03T04:00"]
