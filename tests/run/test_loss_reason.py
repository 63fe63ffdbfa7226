"""Tests the reasons that `lockd run` gives for a lost lock."""

import re
import threading
from unittest.mock import Mock

import pytest

from lockd.run import loss_reason
from lockd.run.loss_reason import describe_lease, describe_loss
from lockd_client import Compacted, LockLost, PermissionDenied
from tests.support.eventually import TIMEOUT_S


@pytest.fixture(autouse=True)
def _long_search(monkeypatch):
    monkeypatch.setattr(loss_reason, "SEARCH_TIMEOUT_S", TIMEOUT_S)


@pytest.mark.slow
def test_lost_lock_message_says_whether_the_lock_was_released_broken_taken_over_or_expired(lockd_server, lockd_client):
    client = lockd_client
    released = client.try_lock("a", ttl=600).token
    client.unlock(released)
    broken = client.try_lock("a", ttl=600).token
    client.break_hold(broken, reason="host is down", owner="ann", stop_within=0)
    replaced = client.try_lock("a", ttl=600).token
    successor = client.take_over(replaced, ttl=30, auto_renew=False)
    successor.acquire()
    expired = successor.token

    assert describe_loss(client, ["a"], released).text == "the lock a was released by someone with its token"
    assert re.fullmatch(r"the lock a was broken by ann.*: host is down", describe_loss(client, ["a"], broken).text)
    assert describe_loss(client, ["a"], replaced).text == (
        f"the lock a was taken over or converted by someone with its token; the new token is {expired}"
    )
    lockd_server.advance(40)
    assert not client.is_locked("a")  # This also brings the cluster clock up to date.
    assert re.fullmatch(
        r"the lock a was lost.*: it was not renewed in time", describe_loss(client, ["a"], expired).text
    )
    assert re.search(r"by ann 40(\.\d)?s ago: host is down", describe_loss(client, ["a"], broken).text)


@pytest.mark.slow
def test_cluster_leaves_only_an_expiry_for_the_client_to_explain(lockd_server, lockd_client):
    broken = lockd_client.try_lock("a", ttl=600).token
    lockd_client.break_hold(broken, reason="a test", stop_within=0)
    expired = lockd_client.try_lock("a", ttl=30).token
    lockd_server.advance(40)
    assert describe_loss(lockd_client, ["a"], broken).is_explained
    assert not describe_loss(lockd_client, ["a"], expired).is_explained


@pytest.mark.slow
def test_failing_renewals_are_described_before_the_lock_is_lost_and_after_its_release(lockd_server, lockd_client):
    lock = lockd_client.lock("a", ttl=30)
    lock.acquire()
    token = lock.token
    assert describe_lease(lock, token) == ""
    lockd_server.partition(lockd_client)
    lockd_server.advance(25)
    assert describe_lease(lock, token).startswith("No renewal succeeded for 25.0 s, and the TTL is 30 s. Tried ")
    assert describe_lease(lock, token, only_errors=True).startswith("Tried ")
    lockd_server.advance(10)
    with pytest.raises(LockLost):
        lock.release()
    assert describe_lease(lock, token).startswith("No renewal succeeded for 29.")


def client_whose_watch_raises(error):
    return Mock(status=Mock(return_value=Mock(revision=50_000)), watch=Mock(side_effect=error))


def test_lookup_of_why_a_lock_was_lost_retries_from_later_revisions_after_a_compaction_error():
    client = client_whose_watch_raises(Compacted("gone"))
    assert describe_loss(client, ["a", "b"], 1).text == "the locks a, b were lost"
    assert [call.args[1] for call in client.watch.call_args_list] == [1, 40_000, 49_000, 49_900]


def test_run_reports_a_lost_lock_immediately_if_looking_up_the_cause_fails(monkeypatch):
    monkeypatch.setattr(loss_reason, "SEARCH_TIMEOUT_S", None)
    assert describe_loss(client_whose_watch_raises(PermissionDenied("no")), ["a"], 1).text == "the lock a was lost"


def test_lockd_run_reports_a_lost_lock_without_a_reason_if_the_cluster_does_not_respond(monkeypatch):
    monkeypatch.setattr(loss_reason, "SEARCH_TIMEOUT_S", 0)
    responds, client = threading.Event(), client_whose_watch_raises(Compacted("gone"))
    client.status = lambda: responds.wait(TIMEOUT_S) and Mock(revision=1)
    assert describe_loss(client, ["a"], 1).text == "the lock a was lost"
    client.watch.assert_not_called()
    responds.set()
