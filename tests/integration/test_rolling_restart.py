"""Restarts every node in turn and transfers leadership to each, under load. No call may fail.

Run it with --log-cli-level=INFO to see the measurements.
"""

import json
import logging
from pathlib import Path

import pytest

from lockd_client import AsyncLockdClient
from tests.cli.command import run
from tests.support.cluster import running
from tests.support.load import Load
from tests.support.tiers import mostly_long
from tests.support.workloads import mixed

log = logging.getLogger("figures")


@pytest.mark.slow
@pytest.mark.parametrize("count", mostly_long([1, 3]))
def test_no_call_fails_during_a_rolling_restart_and_leadership_transfers(tmp_path: Path, count: int):
    """This many nodes are restarted, beginning with the leader. Each of them then leads, and finally another node."""
    with running(tmp_path) as cluster:
        at_the_cluster = ("--cluster", str(cluster.file))
        leader = cluster.wait_until_healthy()
        ids = [leader, *cluster.others(leader)][:count]
        with Load(mixed(cluster.client, lambda: AsyncLockdClient(endpoints=cluster.endpoints()))) as load:
            load.wait_for_progress()
            for id in ids:
                load.take_longest_rounds()
                cluster.stop(id)
                cluster.start(id)
                waited = run(None, "status", "--wait", "120", *at_the_cluster)
                assert waited.exit_code == 0, waited.stderr
                load.wait_for_progress()
                log.info("node %d restarted; longest: %s", id, load.take_longest_rounds())
            for id in (*ids, cluster.others(ids[-1])[0]):
                moved = run(None, "transfer", "--to", str(id), *at_the_cluster, "-o", "json")
                assert (moved.exit_code, json.loads(moved.stdout or "{}").get("leader")) == (0, id), moved.stderr
                assert cluster.wait_until_healthy() == id
                load.wait_for_progress()
                log.info("node %d leads; longest: %s", id, load.take_longest_rounds())
            assert not load.failures
        assert [code for node in cluster.nodes.values() for code in node.codes] == [0] * count
