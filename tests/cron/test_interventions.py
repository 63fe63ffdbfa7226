"""Tests that a cancellation and a pause hold for all hosts of a crontab."""

import pytest

from tests.cron.hosts import KEY, UNTIL_GO
from tests.support.eventually import TIMEOUT_S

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


def test_run_by_hand_mentions_a_cancellation_until_the_job_has_succeeded(hosts, lockd_client):
    def mentions(command):
        hosts.write(a=command)
        by_hand = hosts.start("--run", "a", is_awaited=False)
        by_hand.process.wait(TIMEOUT_S)
        assert any(line.startswith("a: started ") for line in by_hand.lines)
        return [line for line in by_hand.lines if "cancelled" in line]

    hosts.write(a=UNTIL_GO)
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for(f"a: started {KEY}")
    assert lockd_client.cancel_run("a", reason="it hangs", owner="ann").confirmed
    for command in ("false", "true"):
        (line,) = mentions(command)
        assert line.startswith(f"a: runs as you asked, although {KEY} was cancelled at ")
        assert line.endswith(" by ann: it hangs")
    assert mentions("true") == []
