"""Runs the contention trial and the crowds of `make suite NAME=redis-clients` at a small size."""

import pytest

from tests.suites.redis_clients import crowds
from tests.suites.redis_clients.contention import trial


@pytest.mark.needs("other languages")
def test_clients_find_the_next_node_through_sentinel_and_never_share_a_lock(tmp_path):
    assert "no overlap" in trial(tmp_path, seed=1, clients=3, loops=1, locks=3, faults=2)


@pytest.mark.long("runs a share of a long suite")
def test_pollers_write_no_log_entries(cluster):
    assert crowds.polls_write_nothing(cluster, 20, seconds=0.0).startswith("20 pollers")


@pytest.mark.long("runs a share of a long suite")
def test_node_keeps_to_its_limit_on_connections(tmp_path):
    assert "of 100 connections" in crowds.connections(tmp_path, 100, limits={"connections_max": 50})
