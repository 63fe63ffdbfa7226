"""Runs a share of the applications, changed scripts and failovers of `make suite NAME=redis-clients`."""

import pytest

from tests.suites.redis_clients.applications import APPLICATIONS, ROUNDS, compare
from tests.suites.redis_clients.failover import CLIENTS, FAULTS, recoveries
from tests.suites.redis_clients.scripts import compare_changed

pytestmark = pytest.mark.needs("other languages")

SHARE = (
    "Laravel's ShouldBeUnique with phpredis",
    "Laravel's withoutOverlapping() with Predis",
    "Django's RedisCache",
    "celery-once",
)


@pytest.mark.parametrize("name", SHARE)
def test_application_behaves_as_with_redis_and_has_no_command_refused(cluster, one_redis, name):
    refused = cluster.status(1).refused
    assert f"{ROUNDS} runs" in compare(APPLICATIONS[name], one_redis.port, cluster.redis_ports[1])
    assert cluster.status(1).refused == refused


def test_changed_script_is_refused_or_does_the_same_as_in_redis(cluster, one_redis):
    assert "did the same" in compare_changed(one_redis.port, cluster.redis_ports[1], seed=1, count=200)


def test_clients_with_the_manuals_settings_leave_a_node_that_is_cut_off(tmp_path):
    clients = {name: client for name, client in CLIENTS.items() if not name.startswith(("redis-py 5", "redis-py 7"))}
    recovered = [name for _, name, *_ in recoveries(tmp_path, clients, {"cut off": FAULTS["cut off"]})]
    assert recovered == [*clients]
