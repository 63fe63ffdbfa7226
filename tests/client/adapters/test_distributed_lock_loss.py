"""Tests locks that are lost while they are held, and backends that fail in the meantime."""

import logging
import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.lock
from kazoo.client import KazooClient  # type: ignore[import-untyped]  # kazoo ships no types

from lockd_client import LockLost, NotOwned
from lockd_client.distributed_lock import get_lock, get_locking_client, update_config
from lockd_client.distributed_lock.choice import CHOICE
from lockd_client.distributed_lock.servers import TTL_S
from tests.client.adapters.peers import Peer, redis_server, zookeeper_server
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, eventually


@pytest.fixture(autouse=True)
def _as_in_a_new_process() -> Iterator[None]:
    yield
    CHOICE.forget()


@pytest.fixture
def one_redis() -> Iterator[Peer]:
    with redis_server() as peer:
        use_redis(peer, ttl=LONG_TTL_S)
        yield peer


def use_redis(peer: Peer, **config: float) -> None:
    update_config([{"type": "redis", "config": {"host": peer.host, "port": peer.port, **config}}])


@pytest.fixture
def zookeeper() -> Iterator[Peer]:
    with zookeeper_server() as peer:
        update_config([{"type": "zookeeper", "config": {"hosts": peer.host, "port": peer.port}}])
        yield peer


def expire(client: KazooClient, peer: Peer) -> None:
    """Expires a ZooKeeper session, by taking it over from another connection and closing it."""
    heir = KazooClient(f"{peer.host}:{peer.port}", client_id=client.client_id)
    heir.start(timeout=TIMEOUT_S)
    heir.stop()
    heir.close()


def test_deleted_redis_key_raises_lock_lost(one_redis: Peer, tmp_path: Path) -> None:
    lock = get_lock(tmp_path / "x")
    with pytest.raises(LockLost, match=f"x: it was not renewed for {LONG_TTL_S} s, or its key was deleted"), lock:
        assert get_locking_client().delete(lock.name) == 1
    with pytest.raises(NotOwned):
        lock.release()
    with lock:
        pass


def test_release_does_not_delete_another_holders_redis_key(one_redis: Peer, tmp_path: Path) -> None:
    lock = get_lock(tmp_path / "x")
    with pytest.raises(LockLost), lock:
        get_locking_client().set(lock.name, "another's")
    assert get_locking_client().get(lock.name) == b"another's"


def test_redis_restart_without_data_raises_lock_lost(one_redis: Peer, tmp_path: Path) -> None:
    with pytest.raises(LockLost), get_lock(tmp_path / "x"):
        one_redis.kill()
        again = redis_server(one_redis.port)
        again.__enter__()
    again.__exit__(None, None, None)


def test_lock_survives_a_redis_pause_shorter_than_the_ttl(one_redis: Peer, tmp_path: Path) -> None:
    use_redis(one_redis, ttl=9, socket_timeout=0.5)
    client = redis.Redis(port=one_redis.port)
    lock = get_lock(tmp_path / "x")
    with lock:
        eventually(lambda: int(client.pttl(lock.name)) < 6500)
        client.execute_command("CLIENT", "PAUSE", 1500, "ALL")  # past the first renewal
        eventually(lambda: int(client.pttl(lock.name)) > 7000)
    client.close()


def test_failed_redis_renewal_is_retried(one_redis: Peer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The renewal is retried after redis-py's own retries have run out."""
    failures: list[Exception] = [redis.TimeoutError(), redis.ConnectionError()]
    extend = redis.lock.Lock.extend

    def failing_at_first(*arguments: Any, **options: Any) -> bool:
        if failures:
            raise failures.pop()
        return extend(*arguments, **options)

    monkeypatch.setattr(redis.lock.Lock, "extend", failing_at_first)
    use_redis(one_redis, ttl=3)
    with get_lock(tmp_path / "x") as lock:
        client = get_locking_client()
        eventually(lambda: int(client.pttl(lock.name)) < 2000)
        eventually(lambda: int(client.pttl(lock.name)) > 2500)
    assert failures == []


def test_lock_and_redis_py_lock_of_the_same_name_exclude_each_other(one_redis: Peer, tmp_path: Path) -> None:
    """These locks and those of `redis.Redis.lock()` with the same name exclude each other."""
    lock = get_lock(tmp_path / "x")
    theirs = get_locking_client().lock(lock.name, timeout=30)
    with lock:
        assert theirs.acquire(blocking=False) is False
    with theirs:
        assert lock.acquire(timeout=0.3) is False


def test_redis_lock_without_a_configured_ttl_gets_the_default_ttl(one_redis: Peer, tmp_path: Path) -> None:
    use_redis(one_redis)
    with get_lock(tmp_path / "x") as lock:
        assert 0 < get_locking_client().pttl(lock.name) <= TTL_S * 1000


@pytest.mark.parametrize("kind", [pytest.param("redis", marks=pytest.mark.needs("Redis")), "zookeeper"])
def test_lock_lost_does_not_mask_an_exception_from_the_block(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    peer = request.getfixturevalue("one_redis" if kind == "redis" else "zookeeper")
    with pytest.raises(ZeroDivisionError) as raised, get_lock(tmp_path / "x") as lock:
        if kind == "redis":
            get_locking_client().delete(lock.name)
        else:
            expire(get_locking_client(), peer)
        _ = 1 / 0
    (note,) = raised.value.__notes__
    assert note.startswith("releasing the lock also failed: LockLost: ")


def test_expired_zookeeper_session_raises_lock_lost(zookeeper: Peer, tmp_path: Path) -> None:
    lock = get_lock(tmp_path / "x")
    with pytest.raises(LockLost, match="x: the session with ZooKeeper had expired"), lock:
        expire(get_locking_client(), zookeeper)
    with lock:
        pass


@pytest.mark.parametrize("raises", [False, True])
def test_logging_handler_that_blocks_or_raises_does_not_stop_zookeepers_connection(
    zookeeper: Peer, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, raises: bool
) -> None:
    """The thread that sends the session's heartbeats also sends and logs every request."""
    reached, removed = threading.Event(), threading.Event()

    def obstacle(_record: logging.LogRecord) -> bool:
        reached.set()
        if raises:
            raise KeyError
        return removed.wait()

    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    with get_lock(tmp_path / "x"), caplog.at_level(logging.DEBUG, "lockd_client.distributed_lock.zookeeper"):
        client = get_locking_client()
        caplog.handler.addFilter(obstacle)
        try:
            assert client.exists_async("/").get(timeout=TIMEOUT_S)
            assert reached.wait(TIMEOUT_S)
            assert client.exists_async("/").get(timeout=TIMEOUT_S)
        finally:
            caplog.handler.removeFilter(obstacle)
            removed.set()
            client.logger._background.flush()


def test_release_waits_for_a_paused_zookeeper(zookeeper: Peer, tmp_path: Path) -> None:
    lock = get_lock(tmp_path / "x")
    lock.acquire()
    with ThreadPoolExecutor(1) as thread:
        os.kill(zookeeper.process.pid, signal.SIGSTOP)
        releasing = thread.submit(lock.release)
        eventually(releasing.running)
        os.kill(zookeeper.process.pid, signal.SIGCONT)
        releasing.result(TIMEOUT_S)
    assert lock.acquire(timeout=TIMEOUT_S) is True


@pytest.mark.needs("Redis")
def test_lock_object_is_reusable_after_a_failed_acquire(tmp_path: Path) -> None:
    with redis_server() as peer:
        use_redis(peer)
        lock = get_lock(tmp_path / "x")
        peer.kill()
        with pytest.raises(redis.ConnectionError):
            lock.acquire()
        with redis_server(peer.port):
            assert lock.acquire(timeout=TIMEOUT_S) is True
            lock.release()
