"""Checks that the schedulers of release 0.10 work beside today's, and go on working after an upgrade."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from lockd.run.scheduler_link import Order
from tests.cli.command import ROOT
from tests.cron.hosts import KEY, UNTIL_GO, Hosts

pytestmark = pytest.mark.long("runs an older release")

RELEASE = "a9a92fbf"


@pytest.fixture
def hosts(tmp_path, lockd_server) -> Iterator[Hosts]:
    hosts = Hosts(tmp_path, lockd_server.endpoint)
    yield hosts
    hosts.close()


def path_of(code: Path) -> str:
    return os.pathsep.join([str(code), str(code / "pyclient")])


def test_run_accepts_the_order_of_release_0_10_and_ignores_unknown_fields():
    sent = '{"link": 5, "output": 6, "due": 1704081600, "variables": {"HOME": "/srv"}}'
    expected = Order(link=5, output=6, due=1704081600, variables={"HOME": "/srv"})
    assert Order.parse(sent) == expected
    assert Order.parse(json.dumps(json.loads(sent) | {"later": 1})) == expected


def test_old_and_new_schedulers_run_each_time_once_whichever_wins(hosts, lockd_server, code_of: Callable[[str], Path]):
    hosts.write(a=f"echo $LOCKD_RUN_KEY >> runs; {UNTIL_GO}; rm go")
    codes = [path_of(code_of(RELEASE)), path_of(ROOT)]
    keys = [KEY, "2024-01-02T04:00"]
    for key, (first, second) in zip(keys, (codes, reversed(codes)), strict=True):
        winner = hosts.start(code=first)
        hosts.reach(key)
        winner.wait_for(f"a: started {key}")
        loser = hosts.start(code=second)
        lockd_server.until_waiting("a")
        hosts.go()
        winner.wait_for(f"a: finished {key}")
        loser.wait_for(f"a: skipped {key}")
        assert [winner.stop(), loser.stop()] == [0, 0]
    assert hosts.read("runs").split() == keys


def test_old_scheduler_runs_and_stops_after_an_upgrade(hosts, lockd_server, lockd_client, tmp_path, code_of):
    installed = tmp_path / "installed"
    installed.symlink_to(code_of(RELEASE))
    hosts.write(a="echo $LOCKD_RUN_KEY", b="true")
    scheduler = hosts.start(code=path_of(installed))
    installed.unlink()
    installed.symlink_to(ROOT)
    with lockd_client.lock("b", ttl=600):
        hosts.reach()
        scheduler.wait_for(f"a | {KEY}")
        scheduler.wait_for(f"a: finished {KEY}")
        lockd_server.until_waiting("b")
        assert scheduler.stop() == 0
    assert f"b: left {KEY} to the other hosts" in scheduler.lines
