"""Tests that a holder is told why it lost its lock, or why it cannot take it again."""

import re

import pytest

from lockd_client import DeadlockError, LockLost, SuccessNotRecorded
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


def reported_pause(error):
    found = re.search(r"did not run for at least ([\d.]+) s.*suspended", str(error))
    assert found, error
    return float(found[1])


@pytest.mark.parametrize("reentrant", [False, True])
def test_lock_lost_in_a_pause_says_how_long_its_renewal_was_overdue(cluster, client_clock, reentrant):
    with cluster.client() as client:
        lock = client.lock(f"paused/{reentrant}", ttl=300, reentrant=reentrant)
        lock.acquire()
        client_clock.advance(500)
        for call in (lock.check, lock.release):
            with pytest.raises(LockLost) as lost:
                call()
            assert reported_pause(lost.value) == 400


def test_success_lost_in_a_pause_names_the_pause(cluster, client_clock):
    with cluster.client() as client, pytest.raises(SuccessNotRecorded) as lost, client.run_lock("run", "v1", ttl=300):
        client_clock.advance(500)
    assert reported_pause(lost.value) == 400


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({}, r"No renewal succeeded for 5\.\d s, and the TTL is 6 s\. Tried \S+\. Last error: "),
        ({"auto_renew": False}, "Its TTL of 6 s ran out, and it was not renewed because auto_renew is off"),
        ({"progress_within": 1}, r"progress\(\) was not called for 5\.\d s, and progress_within is 1 s"),
    ],
)
def test_lock_lost_while_its_process_runs_names_its_cause_and_no_pause(lockd_server, lockd_client, options, cause):
    lock = lockd_client.lock("a", ttl=6, **options)
    lock.acquire()
    if not options:
        lockd_server.partition(lockd_client)
    lockd_server.advance(10)
    assert lock.lost.wait(TIMEOUT_S)
    with pytest.raises(LockLost, match=cause) as lost:
        lock.check()
    assert "did not run" not in str(lost.value)


@pytest.mark.parametrize(
    "create", [lambda client: client.semaphore("a", slots=2, ttl=6), lambda client: client.elect("a", ttl=6)]
)
def test_lost_semaphore_or_election_names_the_node_that_was_tried(lockd_server, lockd_client, create):
    with pytest.raises(LockLost, match="The lock 'a' was lost. No renewal succeeded") as lost, create(lockd_client):
        lockd_server.partition(lockd_client)
        lockd_server.advance(10)
    assert lost.value.endpoints == tuple(lockd_client.endpoints)


def test_deadlock_with_a_replaced_lock_object_gives_advice_that_works(lockd_client):
    lock = lockd_client.lock("a", ttl=6)
    lock.acquire()
    lock = lockd_client.lock("a", ttl=6)
    with pytest.raises(DeadlockError, match=r"dropped or replaced .* pass its token to the client's unlock"):
        lock.acquire()
    (holder,) = lockd_client.holders("a")
    lockd_client.unlock(holder.token)
    with lock:
        assert lock.owned
