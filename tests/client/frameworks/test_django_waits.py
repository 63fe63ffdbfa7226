"""Tests that a Django transaction never waits for a lock for ever, and that the advice of its errors works."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from typing import Any

import django.test
import pytest
from celery import Celery
from django.core.management import BaseCommand, CommandError, call_command
from django.db import connections, transaction
from redis.exceptions import LockError

from lockd.testing import InProcessLockd
from lockd_client import DeadlockError, LockdClient, LockTimeout, Slots, distributed_lock, redis_lock
from lockd_client.celery import LockedTask
from lockd_client.distributed_lock.choice import CHOICE
from lockd_client.django import LockedCommandMixin, atomic_lock, get_client
from tests.client.frameworks.django_settings import configure_django
from tests.support.eventually import TIMEOUT_S, eventually

NAME = "/a"


def use(lock: Any) -> None:
    with lock:
        pass


def acquire(lock: Any, **options: float) -> None:
    assert lock.acquire(**options)
    lock.release()


class SkippableCommand(LockedCommandMixin, BaseCommand):  # type: ignore[misc]  # Django has no types.
    lock_name = NAME
    lock_wait = None
    skip_if_locked = True

    def handle(self, *_: object, **__: object) -> str:
        return "ran"


def run_command(**options: float) -> None:
    assert call_command(SkippableCommand(), verbosity=0, **options) == "ran"


WAITS: dict[str, tuple[str, Callable[..., None]]] = {
    "with": ("wait", lambda **limit: use(get_client().lock(NAME, **limit))),
    "acquire": ("timeout", lambda **limit: acquire(get_client().lock(NAME), **limit)),
    "set": ("wait", lambda **limit: use(get_client().lock_all([NAME, "b"], **limit))),
    "semaphore": ("wait", lambda **limit: use(get_client().semaphore(NAME, slots=1, **limit))),
    "semaphore's acquire": ("timeout", lambda **limit: acquire(get_client().semaphore(NAME, slots=1), **limit)),
    "atomic_lock": ("wait", lambda **limit: use(atomic_lock(NAME, **limit))),
    "redis-py": ("blocking_timeout", lambda **limit: use(redis_lock.Lock(get_client(), NAME, **limit))),
    "distributed_lock": ("timeout", lambda **limit: acquire(distributed_lock.get_lock(NAME), **limit)),
    "command": ("lock_wait", run_command),
}
"""Each way to wait, with the argument that limits it."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessLockd]:
    configure_django(tmp_path_factory)
    with InProcessLockd() as server, django.test.override_settings(LOCKD={"ENDPOINTS": server.endpoint}):
        distributed_lock.update_config([{"type": "lockd", "config": {"endpoints": [server.endpoint]}}])
        yield server
        CHOICE.forget()
    connections.close_all()


@pytest.fixture
def other(server: InProcessLockd) -> Iterator[LockdClient]:
    with server.client() as client:
        yield client


@contextmanager
def without_autocommit() -> Iterator[None]:
    transaction.set_autocommit(False)
    yield


@contextmanager
def waiting(
    server: InProcessLockd, work: Callable[[], None], block: Callable[[], AbstractContextManager[object]]
) -> Iterator[Future[None]]:
    """Starts work in a block of another thread, and yields its future once it waits for the lock."""

    def run() -> None:
        try:
            with block():
                work()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(run)
        server.until_waiting(NAME)
        try:
            yield future
        finally:
            if server.waiters(NAME):  # A failed test must not hang.
                server.expire(NAME)


@pytest.mark.parametrize(("argument", "wait"), WAITS.values(), ids=WAITS)
def test_wait_in_a_transaction_ends_after_30_seconds_and_names_its_argument(server, other, argument, wait):
    with other.lock(NAME), waiting(server, wait, transaction.atomic) as result:
        server.advance(29)
        assert server.waiters(NAME)
        server.advance(1)
        advice = f"waiting for a row .* pass {argument}=SECONDS.$"
        with pytest.raises((LockTimeout, LockError, CommandError), match=advice):
            result.result(TIMEOUT_S)


@pytest.mark.parametrize(
    "create",
    [lambda: get_client().semaphore(NAME, slots=1), lambda: distributed_lock.get_lock(NAME)],
    ids=["semaphore", "distributed_lock"],
)
def test_wait_in_a_transaction_also_ends_behind_another_thread_with_the_same_object(server, other, monkeypatch, create):
    def use_in_transaction():
        with closing(connections["default"]), transaction.atomic():
            use(shared)

    monkeypatch.setattr("lockd_client._django.waits.DEFAULT_WAIT_S", 0.01)
    monkeypatch.setattr("lockd_client._holds.semaphore_base.LANES", 1)
    shared, holder = create(), other.try_lock(NAME, ttl=0)
    with ThreadPoolExecutor(1) as pool, waiting(server, lambda: use(shared), nullcontext) as first:
        second = pool.submit(use_in_transaction)
        try:
            eventually(lambda: server.advance(0.01) or second.done())
        finally:
            other.unlock(holder.token)
        first.result(TIMEOUT_S)
        with pytest.raises(LockTimeout, match="waiting for a row"):
            second.result()


def test_direct_call_of_a_task_in_a_transaction_is_not_told_to_pass_an_argument_that_it_lacks(server, other):
    app = Celery(set_as_current=False)
    task = app.task(base=LockedTask, lock_name=NAME, shared=False)(use)
    with other.lock(NAME), waiting(server, lambda: task(nullcontext()), transaction.atomic) as result:
        server.advance(30)
        with pytest.raises(LockTimeout, match=r"waiting for a row .* take the lock before it begins\.$"):
            result.result(TIMEOUT_S)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("argument", "wait"), WAITS.values(), ids=WAITS)
def test_wait_in_a_transaction_lasts_longer_if_it_has_its_own_limit(server, other, argument, wait):
    holder = other.try_lock(NAME, ttl=60)
    with waiting(server, lambda: wait(**{argument: 100}), transaction.atomic) as result:
        server.advance(40)
        other.unlock(holder.token)
        result.result(TIMEOUT_S)


@pytest.mark.parametrize("kind", ["with", "atomic_lock"])
def test_wait_before_the_transaction_begins_has_no_limit(server, other, kind):
    holder = other.try_lock(NAME, ttl=60)
    with waiting(server, WAITS[kind][1], nullcontext) as result:
        server.advance(40)
        other.unlock(holder.token)
        result.result(TIMEOUT_S)


def test_wait_is_limited_while_autocommit_is_off_and_its_error_has_the_holder(server, other):
    with other.lock(NAME, owner="ada"), waiting(server, WAITS["with"][1], without_autocommit) as result:
        server.advance(30)
        with pytest.raises(LockTimeout, match=r"held by ada .* ends after 30 seconds") as raised:
            result.result(TIMEOUT_S)
    assert [holder.owner for holder in raised.value.holders] == ["ada"]


def test_deadlock_of_two_transactions_advises_a_retry_which_succeeds(server):
    def take(*names: str) -> None:
        for name in names:
            use(get_client().lock(name))

    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(DeadlockError, match="Retry the whole transaction") as raised, transaction.atomic():
            take(NAME)
            opposite = pool.submit(transaction.atomic(take), "b", NAME)
            server.until_waiting(NAME)
            take("b")
        transaction.atomic(take)(NAME, "b")
        opposite.result(TIMEOUT_S)
        pool.submit(connections.close_all)
    assert "independent" not in str(raised.value)
    assert "Release" not in str(raised.value)


def test_transaction_that_would_wait_for_its_own_kept_slots_is_not_told_to_release_them(server):
    with transaction.atomic():
        use(get_client().lock_all(["b", Slots(NAME, slots=1)]))
        with pytest.raises(DeadlockError, match="keeps its locks until it ends. .* take it only once"):
            use(get_client().semaphore(NAME, slots=1))


def test_upgrade_of_an_atomic_lock_without_a_limit_ends_too(server, other):
    def upgrade() -> None:
        try:
            with atomic_lock(NAME, shared=True):
                use(atomic_lock(NAME))
        finally:
            connections.close_all()

    def has_ended() -> bool:
        server.advance(5)
        return result.done()

    with ThreadPoolExecutor(1) as pool, other.lock(NAME, shared=True):
        result = pool.submit(upgrade)
        eventually(has_ended)
        with pytest.raises(LockTimeout, match="exclusive: others hold it. .* ends after 30 seconds"):
            result.result()


def test_upgrade_of_a_kept_lock_without_a_limit_ends_too(server, other):
    def upgrade() -> None:
        try:
            with transaction.atomic():
                use(get_client().lock(NAME, shared=True))
                use(get_client().lock(NAME))
        finally:
            connections.close_all()

    def has_ended() -> bool:
        server.advance(5)
        return result.done()

    with ThreadPoolExecutor(1) as pool, other.lock(NAME, shared=True):
        result = pool.submit(upgrade)
        eventually(has_ended)
        with pytest.raises(LockTimeout, match="ends after 30 seconds"):
            result.result()
