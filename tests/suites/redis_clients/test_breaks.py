"""Runs a share of the breaks of `make suite NAME=redis-clients`."""

import pytest

from tests.suites.redis_clients import breaks
from tests.suites.redis_clients.libraries import LIBRARIES
from tests.suites.redis_clients.nodes import running_with_redis


@pytest.mark.needs("other languages")
def test_broken_lock_with_a_ttl_outlasts_the_release_that_redlock_4_sends_by_itself(cluster):
    breaks.release_ends_only_a_lock_without_a_ttl(cluster, LIBRARIES["redlock 4.2"], "report")


@pytest.mark.slow
def test_release_through_another_node_ends_only_a_broken_lock_without_a_ttl(tmp_path):
    with running_with_redis(tmp_path) as cluster:
        breaks.release_ends_only_a_lock_without_a_ttl(cluster, LIBRARIES["redis-py newest"], "report")
