"""Runs the same tests against `redis.lock.Lock` on a real Redis and against lockd's replacement on a real node.

A test with the `side` fixture runs for both. test_redis_lock_differences.py covers the deliberate differences.
"""

import contextlib
import inspect
import logging
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
import redis.asyncio.lock
import redis.lock

from lockd_client import LockdClient
from lockd_client.redis_lock import AsyncLock, Lock
from tests.client.adapters.redis_sides import (
    SHORT_TTL_S,
    OverLockd,
    OverManualClock,
    OverRedis,
    Side,
    TimedSide,
    check_not_held,
    in_another_thread,
)
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

LockError, LockNotOwnedError = redis.exceptions.LockError, redis.exceptions.LockNotOwnedError


@pytest.fixture(params=[pytest.param("original", marks=pytest.mark.needs("Redis")), "ours"])
def side(request: pytest.FixtureRequest) -> Side:
    found: Side = request.getfixturevalue(request.param)
    return found


@pytest.fixture(params=[pytest.param("original", marks=pytest.mark.needs("Redis")), "ours"])
def timed_side(request: pytest.FixtureRequest) -> Iterator[TimedSide]:
    """Provides a side on which the test makes time pass."""
    if request.param == "original":
        yield request.getfixturevalue("original")
    else:
        with contextlib.closing(OverManualClock(request.getfixturevalue("lockd_server"))) as side:
            yield side


def test_lock_is_held_inside_its_block_and_released_afterwards(side: Side) -> None:
    lock = side.lock(timeout=3000)
    assert (lock.locked(), lock.owned(), lock.local.token) == (False, False, None)
    with lock as itself:
        assert itself is lock
        assert (lock.locked(), lock.owned(), isinstance(lock.local.token, bytes)) == (True, True, True)
        assert 3000 - TIMEOUT_S < side.remaining() <= 3000
    assert (lock.locked(), lock.owned(), lock.local.token) == (False, False, None)


@pytest.mark.slow
def test_second_redis_lock_object_cannot_acquire_a_held_lock(side: Side) -> None:
    other = side.lock(timeout=30)
    with side.lock(timeout=30):
        assert other.acquire(blocking=False) is False
        assert other.acquire(blocking_timeout=0.2) is False
        assert other.acquire(blocking_timeout=0) is False
        assert (other.locked(), other.owned(), other.local.token) == (True, False, None)
        assert not side.lock(timeout=30, blocking=False).acquire()
        assert not side.lock(timeout=30, blocking_timeout=0.2).acquire()
        with pytest.raises(LockError), side.lock(timeout=30, blocking_timeout=0.2):
            raise AssertionError("the body is run without the lock")
    assert other.acquire(blocking=False) is True
    other.release()


def test_waiter_acquires_the_lock_after_release(side: Side) -> None:
    held, other = side.lock(timeout=30), side.lock(timeout=30)
    assert held.acquire()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(other.acquire)
        held.release()
        assert waiting.result(TIMEOUT_S)
    assert other.locked()


def test_redis_lock_is_not_reentrant(side: Side) -> None:
    with side.lock(timeout=30) as lock:
        assert not lock.acquire(blocking=False)
        assert lock.owned()


def test_operations_on_an_unheld_lock_raise_lock_error(side: Side) -> None:
    lock = side.lock(timeout=30)
    check_not_held(lock, LockError)
    with lock:
        pass
    check_not_held(lock, LockError)


@pytest.mark.slow
def test_lock_expires_after_its_timeout(side: Side) -> None:
    lock, other = side.lock(timeout=SHORT_TTL_S), side.lock(timeout=30)
    assert lock.acquire()
    assert other.acquire(blocking_timeout=TIMEOUT_S)
    check_not_held(lock, LockNotOwnedError)
    assert other.owned()


def test_lost_redis_lock_raises_lock_not_owned_on_release(side: Side) -> None:
    for timeout in (30, None):
        lock = side.lock(timeout=timeout)
        assert lock.acquire()
        side.lose()
        assert not lock.owned()
        token = lock.local.token
        for _ in range(2):
            with pytest.raises(LockNotOwnedError) as caught:
                lock.release()
            assert (caught.value.lock_name, lock.local.token) == ("a", None)
            lock.local.token = token


def test_lost_redis_lock_logs_a_warning_instead_of_raising_if_raise_on_release_error_is_false(
    side: Side, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(LockNotOwnedError), side.lock(timeout=30):
        side.lose()
    with caplog.at_level(logging.WARNING), side.lock(timeout=30, raise_on_release_error=False):
        side.lose()
    assert len(caplog.records) == 1


def test_extend_adds_to_the_remaining_ttl(side: Side) -> None:
    with side.lock(timeout=1000) as lock:
        assert lock.extend(1000) is True
        assert 2000 - TIMEOUT_S < side.remaining() < 2000 + TIMEOUT_S
        assert lock.extend(6000, replace_ttl=True) is True
        assert 6000 - TIMEOUT_S < side.remaining() <= 6000


@pytest.mark.slow
def test_extend_succeeds_if_the_new_ttl_is_below_a_nodes_minimum(timed_side: TimedSide) -> None:
    with timed_side.lock(timeout=SHORT_TTL_S) as lock:
        timed_side.pass_time(0.35)
        assert timed_side.remaining() < SHORT_TTL_S - 0.3
        assert lock.extend(0.1) is True


def test_reacquire_resets_the_ttl(side: Side) -> None:
    with side.lock(timeout=1000) as lock:
        lock.extend(500, replace_ttl=True)
        assert lock.reacquire() is True
        assert 1000 - TIMEOUT_S < side.remaining() <= 1000


@pytest.mark.slow
def test_an_extended_lock_outlives_its_timeout(timed_side: TimedSide) -> None:
    lock = timed_side.lock(timeout=SHORT_TTL_S)
    with lock:
        lock.extend(60)
        timed_side.pass_time(SHORT_TTL_S + 1)
        assert not timed_side.lock(timeout=30).acquire(blocking=False)
        assert lock.owned()


@pytest.mark.parametrize("timeout", [None, 0])
def test_extend_and_reacquire_raise_for_a_lock_without_a_timeout(side: Side, timeout: float | None) -> None:
    with side.lock(timeout=timeout) as lock:
        assert lock.owned()
        for call in (lock.extend, lambda _: lock.reacquire()):
            if timeout is None or side.lock_class is Lock:  # the original resets 0 to no time at all
                with pytest.raises(LockError):
                    call(10)
        assert lock.owned()


@pytest.mark.slow_but_first
@pytest.mark.parametrize("token", ["worker 7", b"worker 7", b"\xff\x00%2f"])
def test_redis_lock_can_be_released_by_another_instance_with_its_custom_owner_token(
    side: Side, token: bytes | str
) -> None:
    lock, other = side.lock(timeout=30), side.lock(timeout=30)
    assert lock.acquire(token=token)
    assert lock.local.token == (token.encode() if isinstance(token, str) else token)
    other.local.token = lock.local.token
    assert other.owned()
    assert other.extend(30)
    assert side.remaining() > 35
    other.release()
    assert not lock.owned()
    with pytest.raises(LockNotOwnedError):
        lock.release()


@pytest.mark.parametrize("timeout", [30, None])
def test_redis_lock_can_be_released_by_another_instance_with_its_generated_owner_token(
    side: Side, timeout: float | None
) -> None:
    lock, other = side.lock(timeout=timeout), side.lock()
    assert lock.acquire()
    other.local.token = lock.local.token
    assert other.owned()
    other.release()
    assert not lock.locked()


@pytest.mark.parametrize("token", [b"another", b"1", b""])
def test_redis_lock_cannot_be_released_with_a_wrong_owner_token(side: Side, token: bytes) -> None:
    lock, other = side.lock(timeout=30), side.lock(timeout=30)
    with lock:
        other.local.token = token
        check_not_held(other, LockNotOwnedError)
        assert lock.owned()


def test_redis_lock_owner_token_is_valid_for_only_one_acquisition(side: Side) -> None:
    lock = side.lock(timeout=30)
    assert lock.acquire()
    token = lock.local.token
    lock.release()
    lock.local.token = token
    check_not_held(lock, LockNotOwnedError)
    lock.local.token = None
    with lock:
        other = side.lock(timeout=30)
        other.local.token = token
        check_not_held(other, LockNotOwnedError)


def test_redis_lock_is_owned_only_while_its_local_owner_token_matches(side: Side) -> None:
    lock = side.lock(timeout=30)
    with lock:
        mine, lock.local.token = lock.local.token, b"another"
        check_not_held(lock, LockNotOwnedError)
        lock.local.token = mine
        assert lock.owned()


def test_another_thread_can_release_only_if_thread_local_is_false(side: Side) -> None:
    lock = side.lock(timeout=30, thread_local=False)
    assert lock.acquire()
    in_another_thread(lock.release)
    assert not lock.locked()
    with side.lock(timeout=30) as lock, pytest.raises((LockError, AttributeError)):
        in_another_thread(lock.release)


@pytest.mark.slow
def test_threads_that_share_a_redis_lock_object_exclude_each_other(side: Side) -> None:
    lock = side.lock(timeout=30, sleep=0.01)
    inside: list[int] = []

    def work() -> None:
        with lock:
            assert inside == []
            inside.append(1)
            inside.pop()

    with ThreadPoolExecutor(4) as pool:
        for done in [pool.submit(work) for _ in range(12)]:
            done.result(TIMEOUT_S)


def test_lock_name_may_be_bytes(side: Side) -> None:
    with side.lock("日本語".encode(), timeout=30) as lock:
        assert lock.name == "日本語".encode()
        assert side.lock("日本語").locked()
        assert not side.lock(memoryview("日本語".encode()), timeout=30).acquire(blocking=False)


def test_unreachable_server_raises_connection_error(side: Side) -> None:
    port = free_port()
    client = redis.Redis(port=port) if side.lock_class is redis.lock.Lock else LockdClient(port=port, timeout=0.2)
    with contextlib.closing(client), pytest.raises(redis.exceptions.ConnectionError):
        side.lock_class(client, "a", timeout=30).acquire()


@pytest.mark.parametrize(("theirs", "ours"), [(redis.lock.Lock, Lock), (redis.asyncio.lock.Lock, AsyncLock)])
@pytest.mark.parametrize("call", ["__init__", "acquire", "release", "extend", "reacquire", "locked", "owned"])
def test_methods_have_the_same_parameters_as_in_redis_py(theirs: type, ours: type, call: str) -> None:
    """This compares with the newest redis-py. Before 8.2, the asyncio lock's `acquire()` had no `sleep`."""

    def arguments(kind: type) -> list[tuple[str, Any]]:
        parameters = inspect.signature(getattr(kind, call)).parameters.values()
        return [(each.name.replace("redis", "client"), each.default) for each in parameters]

    known = arguments(theirs)
    assert [each for each in arguments(ours) if each in known] == known
    assert set(arguments(ours)) - set(known) <= {("sleep", None)}


def test_locks_have_the_same_attributes_as_in_redis_py(original: OverRedis, ours: OverLockd) -> None:
    options = {"timeout": 30, "sleep": 0.5, "blocking": False, "blocking_timeout": 3, "raise_on_release_error": False}
    seen = {name: value for name, value in vars(original.lock(**options)).items() if name not in ("redis", "local")}
    assert seen.items() <= vars(ours.lock(**options)).items()
