"""Tests tree locks and freezes against a real node."""

import threading

import pytest

from lockd_client import DeadlockError, EventKind, LockTimeout, Tree
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow


def test_shared_tree_lock_allows_only_shared_locks_under_its_prefix(client, other):
    with client.lock("db/", tree=True, shared=True, owner="ada") as tree:
        assert tree.names == (("db/", True),)
        assert other.try_lock("db/a", ttl=30, shared=True)
        assert other.try_lock("dbx", ttl=30)
        assert not other.try_lock("db/b/", ttl=30, tree=True)
        with pytest.raises(LockTimeout, match=r"Lock 'db/b' is held by ada for 0s, through the tree lock 'db/'\."):
            other.lock("db/b", wait=0).__enter__()
        assert other.check_token("db/b", tree.token)
    assert [entry.tree for entry in client.history("db/").entries] == ["db/"]


def test_tree_lock_reports_locked_if_any_name_under_its_prefix_is_held(client):
    tree = client.lock_all([Tree("db/"), "deploy"])
    assert not tree.locked()
    with client.lock("db/a"):
        assert tree.locked()


def test_tree_lock_holder_can_lock_a_name_under_its_prefix_only_reentrantly(client):
    with client.lock("db/", tree=True), pytest.raises(DeadlockError):
        client.lock("db/a").acquire()
    with client.lock("db/", tree=True, reentrant=True) as tree, client.lock("db/a", reentrant=True) as inner:
        assert inner.token == tree.token
    assert not client.is_locked("db/a")


def test_frozen_lock_prefix_stays_frozen_after_its_client_closes_until_it_is_thawed(lockd_server, client, other):
    token = client.freeze("db/", reason="disk swap")
    client.close()
    lockd_server.advance(3600)
    (holder,) = other.try_lock("db/a", ttl=30).holders
    assert (holder.token, holder.tree, holder.reason) == (token, "db/", "disk swap")
    assert other.thaw("db/a") is None
    assert other.thaw("db/").token == token
    assert other.thaw("db/") is None
    assert other.try_lock("db/a", ttl=30)


def test_forced_thaw_of_a_frozen_prefix_appears_in_history_as_a_broken_lock(client):
    client.freeze("db/", reason="disk swap")
    assert client.thaw("db/", force=True, owner="ada")
    (entry,) = client.history("db/").entries
    assert (entry.end, entry.by) == (EventKind.BROKEN, "ada")


def test_thawing_a_prefix_does_not_release_locks_that_freeze_did_not_create(client):
    for lock in (
        client.lock("db/", tree=True, reason="has a lease"),
        client.lock("db/", 0, tree=True),
        client.lock("db/", 0, tree=True, shared=True, reason="is shared"),
        client.lock("db/", 0, reason="is not a tree"),
        client.lock_all([Tree("db/"), "deploy"], 0, reason="is a set"),
    ):
        with lock:
            assert client.thaw("db/") is None


def test_timeout_while_freezing_a_prefix_names_the_remaining_lock_holders(lockd_server, client, other, in_thread):
    with other.lock("db/a", owner="ada"), other.lock("db/b", owner="bob"):
        freezing = in_thread(client.freeze, "db/", reason="disk swap")
        lockd_server.until_waiting("db/")
        lockd_server.advance(60)
        with pytest.raises(LockTimeout, match=r"'db/a' is held by ada for 1m00s; also held: 'db/b' by bob") as raised:
            freezing.result(TIMEOUT_S)
    assert [holder.name for holder in raised.value.holders] == ["db/a", "db/b"]
    assert not client.is_locked("db/a")


def test_explain_shows_holders_that_block_a_queued_tree_lock_and_waiters_that_bypass_it(
    lockd_server, client, other, in_thread
):
    has_first, may_continue = threading.Event(), threading.Event()

    def hold_one_and_wait_for_another():
        with other.lock("db/a", owner="ada"):
            has_first.set()
            may_continue.wait(TIMEOUT_S)
            with other.lock("db/b", owner="ada"):
                pass

    with client.lock("db/b", owner="bob"):
        worker = in_thread(hold_one_and_wait_for_another)
        assert has_first.wait(TIMEOUT_S)
        freezing = in_thread(client.freeze, "db/", reason="disk swap")
        lockd_server.until_waiting("db/b")
        may_continue.set()
        lockd_server.until_waiting("db/b", 2)

        free = client.explain("db/c")
        assert [(holder.name, holder.owner) for holder in free.beneath] == [("db/a", "ada"), ("db/b", "bob")]
        assert [(link.holder.name, link.waits.name) for link in free.chain] == [("db/a", "db/b")]
        held = client.explain("db/b")
        assert [holder.name for holder in held.beneath] == ["db/a"]
        (passing,) = held.passing
        assert (passing.waiter.owner, [waiter.tree for waiter in passing.passed]) == ("ada", ["db/"])
    worker.result(TIMEOUT_S)
    assert freezing.result(TIMEOUT_S)


def test_election_under_a_frozen_prefix_has_no_leader_until_the_prefix_is_thawed(
    lockd_server, client, other, in_thread
):
    start = client.status().revision + 1
    client.freeze("service/", reason="maintenance")
    assert next(client.watch("service/web", start)).trees == ("service/",)
    leaders = client.observe("service/web")
    assert next(leaders) is None
    candidate = other.elect("service/web", "host1")
    in_thread(candidate.acquire)
    lockd_server.until_waiting("service/web")
    client.thaw("service/")
    assert next(leaders).value == "host1"
    leaders.close()


def test_expiring_a_name_on_the_test_server_frees_enclosing_tree_locks_and_all_semaphore_slots(lockd_server, client):
    locks = [client.lock("db/", tree=True), client.semaphore("gpu", slots=2), client.semaphore("gpu", slots=2)]
    assert all(lock.acquire() for lock in locks)
    lockd_server.expire("db/a")
    lockd_server.expire("gpu")
    assert not list(client.list())
