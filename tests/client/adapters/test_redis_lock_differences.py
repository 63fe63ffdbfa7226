"""Tests the deliberate differences between lockd's `redis_lock.Lock` and redis-py's, and its additional features."""

import contextlib
import importlib
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.lock

from lockd_client import LockdClient, errors, redis_lock
from lockd_client.redis_lock import Lock
from tests.client.adapters.redis_sides import SHORT_TTL_S, OverLockd, OverRedis, check_not_held, in_another_thread
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

LockError, LockNotOwnedError = redis.exceptions.LockError, redis.exceptions.LockNotOwnedError


def test_extend_and_reacquire_never_shorten_the_ttl(original: OverRedis, ours: OverLockd) -> None:
    left = {}
    for side in (original, ours):
        with side.lock(timeout=1000) as lock:
            lock.extend(5000)
            lock.extend(500, replace_ttl=True)
            lock.reacquire()
            lock.extend(-500)
            left[side.lock_class] = side.remaining()
    assert left[redis.lock.Lock] < 600
    assert 6000 - TIMEOUT_S < left[Lock] <= 6000


def test_lost_lock_does_not_mask_an_exception_from_the_block(original: OverRedis, ours: OverLockd) -> None:
    with pytest.raises(LockNotOwnedError), original.lock(timeout=30):
        original.lose()
        raise KeyError("of the body")
    with pytest.raises(KeyError) as caught, ours.lock(timeout=30):
        ours.lose()
        raise KeyError("of the body")
    assert "releasing the lock also failed: LockNotOwnedError" in caught.value.__notes__[0]


def test_redis_adapter_raises_lock_error_on_release_from_a_thread_that_did_not_acquire(
    original: OverRedis, ours: OverLockd
) -> None:
    with original.lock(timeout=30) as lock, pytest.raises(AttributeError):
        in_another_thread(lock.release)
    with ours.lock(timeout=30) as lock, pytest.raises(LockError):
        in_another_thread(lock.release)


def test_redis_adapter_acquires_a_released_lock_without_waiting_for_the_polling_interval(ours: OverLockd) -> None:
    held = ours.lock(timeout=30)
    assert held.acquire()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(ours.lock(timeout=30, sleep=3600).acquire)
        assert eventually(lambda: ours.client.get("a").waiters_count)
        held.release()
        assert waiting.result(TIMEOUT_S)


def test_waiters_are_served_in_arrival_order(ours: OverLockd) -> None:
    order: list[int] = []

    def wait(number: int) -> None:
        with ours.lock(timeout=30):
            order.append(number)

    with ThreadPoolExecutor(4) as pool, ours.lock(timeout=30):
        for number in range(4):
            pool.submit(wait, number)
            eventually(lambda: ours.client.get("a").waiters_count == number + 1)  # noqa: B023  # asked at once
    assert order == [0, 1, 2, 3]


def test_redis_lock_uses_its_fencing_token_as_the_owner_token_unless_one_is_given(ours: OverLockd) -> None:
    lock = ours.lock(timeout=30)
    with lock:
        first = lock.fencing_token
        assert (lock.local.token, ours.client.check_token("a", first).is_current) == (str(first).encode(), True)
        assert in_another_thread(lambda: lock.fencing_token) == 0
    assert lock.fencing_token == 0
    assert lock.acquire(token="mine")
    assert lock.fencing_token > first
    assert lock.local.token == b"mine"


def test_redis_adapter_rejects_the_fencing_token_in_place_of_a_custom_owner_token(ours: OverLockd) -> None:
    lock, other = ours.lock(timeout=30), ours.lock(timeout=30)
    assert lock.acquire(token="x")
    other.local.token = str(lock.fencing_token).encode()
    check_not_held(other, LockNotOwnedError)


def test_redis_adapter_does_not_own_a_lost_lock_whose_new_holder_uses_the_same_owner_token(
    original: OverRedis, ours: OverLockd
) -> None:
    owned = {}
    for side in (original, ours):
        lock = side.lock(timeout=30)
        assert lock.acquire(token="worker")
        side.lose()
        assert side.lock(timeout=30).acquire(token="worker")
        owned[side.lock_class] = lock.owned()
    assert owned == {redis.lock.Lock: True, Lock: False}


@pytest.mark.slow
def test_lock_without_a_timeout_is_renewed_until_its_client_closes(
    ours: OverLockd, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Lock, "renewed_ttl", SHORT_TTL_S)
    client = cluster.client()
    lock = Lock(client, "a")
    assert lock.acquire()
    assert eventually(lambda: ours.client.holders("a")[0].age > SHORT_TTL_S + 1)
    assert lock.owned()
    client.close()
    assert not lock.owned()
    assert ours.lock(timeout=30).acquire(blocking_timeout=TIMEOUT_S)


@pytest.mark.slow
def test_redis_lock_without_a_timeout_detects_that_it_was_lost_while_lockd_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Lock, "renewed_ttl", SHORT_TTL_S)
    with running(tmp_path, 1) as cluster, cluster.client(timeout=2) as client:
        lock = Lock(client, "a")
        assert lock.acquire()
        cluster.kill(1)

        def is_lost() -> bool:
            with contextlib.suppress(redis.exceptions.ConnectionError):
                return not lock.owned()
            return False

        eventually(is_lost)
        with pytest.raises(LockNotOwnedError):
            lock.release()


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [30, None])
def test_failed_redis_adapter_release_keeps_the_owner_token_and_can_be_retried(
    tmp_path: Path, timeout: float | None
) -> None:
    with running(tmp_path, 1) as cluster, cluster.client(timeout=2) as client:
        lock, other = Lock(client, "a", timeout=timeout), Lock(client, "b", timeout=timeout)
        assert lock.acquire()
        assert Lock(client, "b", timeout=30).acquire(token="carried here")
        other.local.token = b"carried here"
        with cluster.paused(1):
            for each in (lock, other):
                token = each.local.token
                with pytest.raises((redis.exceptions.TimeoutError, redis.exceptions.ConnectionError)):
                    each.release()
                assert each.local.token == token
        for each in (lock, other):
            _until_it_answers(each.release)
            assert not each.locked()
            assert each.local.token is None


def _until_it_answers(call: Callable[[], Any]) -> None:
    def answers() -> bool:
        try:
            call()
        except redis.exceptions.TimeoutError, redis.exceptions.ConnectionError:
            return False
        return True

    eventually(answers)


def test_redis_lock_is_tracked_for_automatic_renewal_only_if_it_has_no_timeout(ours: OverLockd) -> None:
    with ours.lock(timeout=3600), ours.client._transport.locked_engine() as engine:
        assert len(engine.leases) == 0
    with ours.lock(), ours.client._transport.locked_engine() as engine:
        assert len(engine.leases) == 1


@pytest.mark.parametrize("timeout", [0.5, 90_000, -1, float("nan")])
def test_timeout_out_of_range_raises_data_error(ours: OverLockd, timeout: float) -> None:
    with pytest.raises(redis.exceptions.DataError):
        ours.lock(timeout=timeout).acquire()


@pytest.mark.parametrize("name", ["", "x" * 513, "a\nb", 7])
def test_invalid_lock_name_raises_data_error(ours: OverLockd, name: Any) -> None:
    with pytest.raises(redis.exceptions.DataError):
        ours.lock(name).locked()


def test_non_utf8_name_raises_data_error(ours: OverLockd) -> None:
    with pytest.raises(redis.exceptions.DataError, match="is not UTF-8"):
        ours.lock(b"\xff")


ERRORS = [
    (errors.Unavailable, redis.exceptions.ConnectionError),
    (errors.ClientClosed, redis.exceptions.ConnectionError),
    (errors.OutcomeUnknown, redis.exceptions.TimeoutError),
    (errors.Unauthenticated, redis.exceptions.AuthenticationError),
    (errors.PermissionDenied, redis.exceptions.NoPermissionError),
    (errors.InvalidArgument, redis.exceptions.DataError),
    (errors.LimitReached, redis.exceptions.RedisError),
    (errors.LockLost, LockNotOwnedError),
]


@pytest.mark.parametrize(("kind", "theirs"), ERRORS, ids=[kind.__name__ for kind, _ in ERRORS])
def test_lockd_errors_are_wrapped_in_redis_errors(kind: type[errors.LockdError], theirs: type[Exception]) -> None:
    def failing() -> Any:
        yield from ()
        raise kind("why")

    with contextlib.closing(LockdClient(port=1)) as client, pytest.raises(theirs, match="why") as caught:
        Lock(client, "a")._run(failing())
    assert type(caught.value) is theirs
    assert isinstance(caught.value.__cause__, kind)


@pytest.mark.slow
def test_auth_failures_raise_redis_permission_and_authentication_errors(tmp_path: Path) -> None:
    with running(tmp_path, 1, tls="none") as cluster:
        with cluster.client(token="ci") as client:
            with Lock(client, "ci/a", timeout=30) as lock:
                assert lock.owned()
            with pytest.raises(redis.exceptions.NoPermissionError):
                Lock(client, "a", timeout=30).acquire()
        with (
            LockdClient(endpoints=cluster.endpoints(), cacert=cluster.secured.authority.ca, token="t" * 40) as client,
            pytest.raises(redis.exceptions.AuthenticationError),
        ):
            Lock(client, "a", timeout=30).acquire()


def test_replacing_the_lock_method_of_a_redis_client_moves_its_locks_to_lockd(
    original: OverRedis, ours: OverLockd
) -> None:
    r = original.client
    r.lock = partial(Lock, ours.client)  # type: ignore[method-assign]  # what the documents propose
    with r.lock("report", timeout=30, blocking_timeout=5):
        assert ours.client.is_locked("report")
        assert r.get("report") is None


def test_redis_adapter_raises_type_error_if_given_a_redis_client_instead_of_a_lockd_client(original: OverRedis) -> None:
    with pytest.raises(TypeError, match="Lock takes a LockdClient, not a Redis"):
        original.client.lock("a", lock_class=Lock)


@pytest.mark.slow
def test_missing_redis_error_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "redis", None)
    monkeypatch.delitem(sys.modules, redis_lock.__name__)
    with pytest.raises(ImportError, match=r"pip install 'redis>="):
        importlib.import_module(redis_lock.__name__)
