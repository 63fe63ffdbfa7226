"""Tests that a lock which is released inside a Django transaction stays held until that transaction ends."""

import os
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import django.test
import pytest
from django.db import connection, connections, transaction
from redis.exceptions import LockNotOwnedError, RedisError

from lockd.testing import InProcessLockd
from lockd_client import (
    ClientClosed,
    DeadlockError,
    InvalidArgument,
    LockdClient,
    LockLost,
    LockTimeout,
    Slots,
    distributed_lock,
    redis_lock,
)
from lockd_client.distributed_lock.choice import CHOICE
from lockd_client.django import atomic_lock, get_client
from tests.client.frameworks.django_settings import configure_django
from tests.support.eventually import TIMEOUT_S, eventually

KINDS: dict[str, Callable[[], Any]] = {
    "plain": lambda: get_client().lock("a"),
    "shared": lambda: get_client().lock("a", shared=True),
    "tree": lambda: get_client().lock("a", tree=True),
    "reentrant": lambda: get_client().lock("a", reentrant=True),
    "set": lambda: get_client().lock_all(["a", "b"]),
    "set with slots": lambda: get_client().lock_all(["a", Slots("b", 2)]),
    "not renewed": lambda: get_client().lock("a", auto_renew=False),
    "without a TTL": lambda: get_client().lock("a", 0),
    "with progress": lambda: get_client().lock("a", progress_within=5),
    "redis-py": lambda: redis_lock.Lock(get_client(), "a"),
    "redis-py with a timeout": lambda: redis_lock.Lock(get_client(), "a", timeout=30),
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessLockd]:
    configure_django(tmp_path_factory)
    with InProcessLockd() as server:
        yield server


@pytest.fixture(autouse=True)
def project(server: InProcessLockd) -> Iterator[None]:
    with django.test.override_settings(LOCKD={"ENDPOINTS": server.endpoint}):
        yield
        eventually(lambda: not list(get_client().list()))
    connections.close_all()
    CHOICE.forget()


@pytest.fixture
def other(server: InProcessLockd) -> Iterator[LockdClient]:
    with server.client() as client:
        yield client


def use(lock: Any) -> None:
    with lock:
        pass


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("new_lock", KINDS.values(), ids=KINDS)
def test_lock_has_one_hold_until_its_transaction_ends_however_often_it_is_taken(server, new_lock, commits):
    first = new_lock()
    with transaction.atomic():
        use(first)
        (holder,) = server.holders("a")
        for lock in (first, new_lock()):
            use(lock)
            assert [each.token for each in server.holders("a")] == [holder.token]
        transaction.set_rollback(not commits)
    assert not server.holders("a")


@pytest.mark.parametrize("new_lock", KINDS.values(), ids=KINDS)
def test_kept_lock_is_renewed_until_the_commit(server, new_lock):
    with transaction.atomic():
        use(new_lock())
        server.advance(100)
        assert server.holders("a")


@pytest.mark.parametrize("first_ttl", [5, 60])
def test_lock_that_is_taken_again_lasts_for_its_own_ttl(server, first_ttl):
    with transaction.atomic():
        use(get_client().lock("a", first_ttl))
        for _ in range(2):
            with get_client().lock("a", 60, auto_renew=False):
                server.advance(45)


def test_lock_is_released_if_the_commit_is_interrupted(server, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    monkeypatch.setattr(connections["default"], "_commit", interrupt)
    with pytest.raises(KeyboardInterrupt), transaction.atomic():
        use(get_client().lock("a"))
    assert not server.holders("a")


def test_lock_is_released_after_the_commit_and_before_on_commit_callbacks(server, monkeypatch):
    seen = []
    monkeypatch.setattr(connections["default"], "_commit", lambda: seen.append(bool(server.holders("a"))))
    with transaction.atomic(), get_client().lock("a"):
        transaction.on_commit(lambda: seen.append(bool(server.holders("a"))))
    assert seen == [True, False]


def test_lock_is_kept_until_the_transactions_of_all_databases_have_ended(server):
    with transaction.atomic("archive"):
        with transaction.atomic():
            use(get_client().lock("a"))
        assert server.holders("a")


@pytest.mark.parametrize("new_lock", [KINDS["plain"], lambda: atomic_lock("a")], ids=["plain", "atomic_lock"])
@pytest.mark.parametrize("ending", ["commit", "rollback", "lost connection"])
def test_callbacks_of_a_commit_wait_for_another_database_that_keeps_its_lock(server, new_lock, ending):
    seen = []

    def note(name):
        seen.append((name, bool(server.holders("a")), transaction.get_autocommit()))

    with transaction.atomic("archive"):
        with transaction.atomic():
            use(new_lock())
            transaction.on_commit(lambda: note("first"))
        with transaction.atomic():
            transaction.on_commit(lambda: note("second"))
        transaction.on_commit(lambda: note("archive"), "archive")
        assert server.holders("a")
        transaction.set_rollback(ending == "rollback", "archive")
        if ending == "lost connection":
            connections["archive"].close()
    names = ["first", "second", "archive"] if ending == "commit" else ["first", "second"]
    assert seen == [(name, False, True) for name in names]


def test_postponed_callbacks_run_at_the_manual_commit_if_autocommit_is_off(server):
    seen = []
    transaction.set_autocommit(False, "archive")
    with transaction.atomic("archive"), transaction.atomic():
        use(get_client().lock("a"))
        transaction.on_commit(lambda: seen.append(server.holders("a")))
    assert not seen
    transaction.commit("archive")
    assert seen == [()]


def test_callbacks_are_not_postponed_if_no_other_database_keeps_a_lock():
    seen = []
    use(atomic_lock("a"))
    with transaction.atomic("archive"):
        with transaction.atomic():
            transaction.on_commit(lambda: seen.append(True))
        assert seen


def test_postponed_callback_that_fails_cancels_the_later_ones_unless_it_is_robust(caplog):
    seen = []
    with pytest.raises(ZeroDivisionError), transaction.atomic("archive"), transaction.atomic():
        use(get_client().lock("a"))
        for is_robust in (True, False):
            transaction.on_commit(lambda: 1 / 0, robust=is_robust)
            transaction.on_commit(lambda: seen.append(True))
    assert seen == [True]
    assert "callback" in caplog.text


def test_postponed_callbacks_of_an_inherited_transaction_are_left_to_the_parent(monkeypatch):
    seen = []
    with transaction.atomic("archive"):
        with atomic_lock("a"):
            transaction.on_commit(lambda: seen.append(True))
        as_after_a_fork = [connections["archive"].atomic_blocks]
        monkeypatch.setattr("lockd_client._django.connections._inherited_blocks", as_after_a_fork)
    assert seen == []


def test_lock_outlasts_its_atomic_block_until_the_manual_commit_if_autocommit_is_off(server):
    transaction.set_autocommit(False)
    with transaction.atomic():
        use(get_client().lock("a"))
    was_held = bool(server.holders("a"))
    transaction.commit()
    assert was_held
    assert not server.holders("a")


def test_semaphore_is_released_at_once(server):
    with transaction.atomic():
        use(get_client().semaphore("a", slots=1))
        assert not server.holders("a")


def test_thread_that_shares_the_lock_object_waits_for_the_commit(server):
    lock = get_client().lock("a")
    with ThreadPoolExecutor(1) as pool:
        with transaction.atomic():
            use(lock)
            assert not lock.owned
            waiting = pool.submit(use, lock)
            server.until_waiting("a")
        waiting.result(TIMEOUT_S)


def test_lock_is_not_reentrant_while_its_block_is_running():
    with transaction.atomic():
        use(get_client().lock("a"))
        with get_client().lock("a"):
            assert not get_client().lock("a").acquire(blocking=False)
        with atomic_lock("a"):
            assert not get_client().lock("a").acquire(blocking=False)


def test_plain_lock_and_atomic_lock_use_each_others_hold():
    tokens = set()
    with transaction.atomic():
        for new_lock in (get_client().lock, atomic_lock) * 2:
            with new_lock("a", wait=0) as lock:
                tokens.add(lock.token)
    assert len(tokens) == 1


@pytest.mark.parametrize(("first", "second"), [("a/", "a/b"), ("a/b", "a/")])
def test_tree_lock_and_a_lock_under_it_use_one_hold(server, first, second):
    with transaction.atomic():
        for name in (first, second, "a/c"):
            use(get_client().lock(name, tree=name.endswith("/"), wait=0))
        assert [holder.tree for holder in server.holders("a/c")] == ["a/"]


def test_kept_shared_lock_is_upgraded_once_the_other_readers_have_left(other):
    with transaction.atomic():
        use(get_client().lock("a", shared=True))
        reader = other.try_lock("a", ttl=30, shared=True)
        assert not get_client().lock("a").acquire(blocking=False)
        with pytest.raises(LockTimeout):
            use(get_client().lock("a", wait=0))
        other.unlock(reader.token)
        use(get_client().lock("a"))
        assert not other.try_lock("a", ttl=30, shared=True)


def test_object_that_takes_a_kept_lock_is_told_of_its_loss(server):
    lock = get_client().lock("a")
    with transaction.atomic():
        use(get_client().lock("a"))
        with pytest.raises(LockLost), lock:
            server.lose(lock)
            assert lock.lost.wait(TIMEOUT_S)


@pytest.mark.parametrize("kind", ["plain", "reentrant", "redis-py with a timeout"])
def test_transaction_is_rolled_back_if_a_kept_lock_is_lost(server, other, kind):
    committed = []
    with pytest.raises(LockLost, match="The transaction was rolled back"), transaction.atomic():
        transaction.on_commit(lambda: committed.append(True))
        use(KINDS[kind]())
        other.break_hold(server.holders("a")[0].token, reason="a test", stop_within=0)
    assert not committed


def test_redis_lock_that_has_expired_is_not_kept(server):
    with transaction.atomic(), pytest.raises(LockNotOwnedError), KINDS["redis-py with a timeout"]():
        server.advance(31)


def test_redis_lock_waits_for_a_hold_that_an_earlier_request_of_its_thread_left_to_expire(server):
    with transaction.atomic():
        assert redis_lock.Lock(get_client(), "a", timeout=20).acquire()
    with ThreadPoolExecutor(1) as pool, transaction.atomic():
        pool.submit(lambda: (server.until_waiting("a"), server.advance(21)))
        use(redis_lock.Lock(get_client(), "a", timeout=30))


def test_transactions_that_take_redis_locks_in_opposite_orders_get_an_error(server):
    def take(*names):
        with transaction.atomic():
            for name in names:
                use(redis_lock.Lock(get_client(), name, timeout=30))
        connection.close()

    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(RedisError, match="[Dd]eadlock"), transaction.atomic():
            use(redis_lock.Lock(get_client(), "a", timeout=30))
            opposite = pool.submit(take, "b", "a")
            server.until_waiting("a")
            take("b")
        opposite.result(TIMEOUT_S)


def test_minimum_time_still_applies_to_a_kept_lock(server):
    with transaction.atomic():
        use(get_client().lock("a", at_least=60))
        assert not get_client().lock("a", at_least=60).acquire(blocking=False)
        with pytest.raises(DeadlockError, match="take it once"):
            use(get_client().lock("a", at_least=60))
    assert server.holders("a")
    server.advance(61)


@pytest.mark.parametrize(
    ("again", "remedy"),
    [
        (lambda _: get_client().lock_all(["a", "b"]), "with one lock_all"),
        (lambda _: get_client().lock("a", reentrant=True), "take it once"),
        (lambda _: get_client().lock("a", lock_delay=5), "take it once"),
        (lambda _: get_client().lock("a", 0), "take it once"),
        (lambda _: get_client().lock("a", session=get_client().open_session()), "take it once"),
        (lambda other: other.lock("a"), "use one client"),
    ],
)
def test_request_that_would_wait_for_its_own_transaction_is_refused(server, again, remedy):
    with LockdClient(endpoints=server.endpoint) as other, transaction.atomic():
        use(get_client().lock("a"))
        with pytest.raises(DeadlockError, match=f"^This transaction holds 'a' .*{remedy}"):
            use(again(other))


def test_conversion_in_a_transaction_can_add_locks_and_give_up_slots_but_no_lock(server):
    with get_client().lock_all(["a", Slots("slots", 2)]) as lock:
        with transaction.atomic():
            with pytest.raises(InvalidArgument, match="must keep 'a' until this transaction ends"):
                lock.convert(["b"])
            assert lock.convert(["a", "b"])
        assert lock.convert(["b"])


def test_client_that_is_closed_in_a_transaction_stays_open_until_its_locks_are_released(server):
    with transaction.atomic():
        with server.client() as client:
            use(client.lock("a"))
        assert server.holders("a")
    assert not server.holders("a")
    with pytest.raises(ClientClosed):
        client.is_locked("a")


def test_distributed_lock_is_kept_with_lockd_and_refused_with_another_backend(server, tmp_path):
    name = str(tmp_path / "a")
    distributed_lock.update_config([{"type": "lockd", "config": {"endpoints": [server.endpoint]}}])
    with transaction.atomic():
        use(distributed_lock.get_lock(name))
        assert server.holders(name)
    distributed_lock.update_config([{"type": "file"}])
    lock = distributed_lock.get_lock(name)
    with transaction.atomic(), pytest.raises(InvalidArgument, match="begin the transaction inside the lock"):
        lock.acquire()
    with lock, transaction.atomic():
        pass


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork")
def test_forked_child_is_not_in_its_parents_transaction(tmp_path):
    distributed_lock.update_config([{"type": "file"}])
    with transaction.atomic():
        if not (child := os.fork()):
            try:
                os._exit(not distributed_lock.get_lock(tmp_path / "a").acquire())
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0


def test_test_case_keeps_a_lock_only_for_the_transactions_of_the_code_under_test(server):
    class Case(django.test.TestCase):  # type: ignore[misc]  # Django has no types.
        def test(self):
            use(get_client().lock("a"))
            assert not server.holders("a")
            with transaction.atomic():
                use(get_client().lock("a"))
                assert server.holders("a")
            assert not server.holders("a")
            with transaction.atomic(savepoint=False):  # Model.delete() sends its signals in such a block.
                use(get_client().lock("a"))
            assert not server.holders("a")

    result = unittest.TestSuite([Case("test")]).run(unittest.TestResult())
    assert result.failures + result.errors == []
    assert result.testsRun == 1
