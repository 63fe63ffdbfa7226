"""Tests what `lockd history` shows for the runs of real schedulers."""

import json

import pytest

from tests.cli.command import run
from tests.cron.hosts import KEY, UNTIL_GO


@pytest.mark.slow
def test_history_has_one_row_for_each_run_and_its_json_has_every_record(hosts, lockd_server, lockd_client):
    hosts.write(bad=f"{UNTIL_GO}; exit 3", good=UNTIL_GO)
    hosts.start()
    hosts.start()
    hosts.reach()
    for name in "bad", "good":
        hosts.wait_for(f"{name}: started {KEY}")
        lockd_server.until_waiting(name)
    hosts.go()
    for awaited in "bad: failed", "bad: skipped", "good: finished", "good: skipped":
        hosts.wait_for(awaited)

    result = run(lockd_server.endpoint, "history", "-n", "2")
    _, bad, good = result.stdout.splitlines()
    assert " failed: exit code 3" in bad
    assert " succeeded" in good
    assert "more entries" not in result.stderr

    entries = json.loads(run(lockd_server.endpoint, "history", "bad", "-o", "json").stdout)["entries"]
    assert [(each["why"], each["failure"], each["failure_code"]) for each in entries] == [
        ("attempts exhausted", None, 0),
        ("", "exit_code", 3),
        ("taken over", None, 0),
        ("taken over", None, 0),
    ]
    assert len(lockd_client.history("bad").entries) == 4
