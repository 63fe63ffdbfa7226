"""Tests requests that a backend has executed but whose responses were lost, so that its library retries them."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from lockd_client.distributed_lock import get_lock, get_locking_client, update_config
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.peers import Peer, redis_server, zookeeper_server
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.proxy import Proxy

TTL_S = 60  # longer than any test waits, so a free lock was released and did not expire


@pytest.fixture(autouse=True)
def _as_in_a_new_process() -> Iterator[None]:
    yield
    CHOICE.forget()


@pytest.fixture
def one_redis() -> Iterator[Peer]:
    with redis_server() as peer:
        yield peer


@pytest.fixture
def to_redis(one_redis: Peer) -> Iterator[Proxy]:
    with Proxy(one_redis.port) as proxy:
        update_config([{"type": "redis", "config": {"host": one_redis.host, "port": proxy.port, "ttl": TTL_S}}])
        yield proxy


@pytest.fixture
def to_zookeeper() -> Iterator[Proxy]:
    with zookeeper_server() as peer, Proxy(peer.port) as proxy:
        update_config([{"type": "zookeeper", "config": {"hosts": peer.host, "port": proxy.port}}])
        yield proxy


def sets_a_key(request: bytes) -> bool:
    return b"\r\nNX\r\n" in request


def runs_a_script(request: bytes) -> bool:
    return b"EVALSHA" in request


def test_redis_acquire_survives_a_lost_reply(to_redis: Proxy, tmp_path: Path) -> None:
    lock = get_lock(tmp_path / "x")
    to_redis.lose_reply(sets_a_key)
    assert lock.acquire(blocking=False) is True
    assert to_redis.lost_replies == 1
    assert get_lock(tmp_path / "x").acquire(blocking=False) is False
    lock.release()
    assert get_locking_client().get(lock.name) is None


def test_redis_release_survives_a_lost_reply(to_redis: Proxy, tmp_path: Path) -> None:
    lock = get_lock(tmp_path / "x")
    for scripts_before in (0, 1):  # release() first checks ownership, and then deletes the key
        assert lock.acquire(blocking=False) is True
        left = iter(range(scripts_before + 1))

        def is_last(request: bytes, left: Iterator[int] = left, last: int = scripts_before) -> bool:
            return runs_a_script(request) and next(left) == last

        to_redis.lose_reply(is_last)
        lock.release()
        assert to_redis.lost_replies == scripts_before + 1
        assert get_locking_client().get(lock.name) is None


def test_timed_out_redis_release_completes_once_redis_responds(one_redis: Peer, tmp_path: Path) -> None:
    config = {"host": one_redis.host, "port": one_redis.port, "ttl": TTL_S, "socket_timeout": 1}
    update_config([{"type": "redis", "config": config}])
    lock = get_lock(tmp_path / "x")
    lock.acquire()
    with redis.Redis(port=one_redis.port) as client:
        client.execute_command("CLIENT", "PAUSE", 60_000, "WRITE")
        with pytest.raises(redis.TimeoutError):
            lock.release()
        client.execute_command("CLIENT", "UNPAUSE")
        eventually(lambda: client.get(lock.name) is None)


@pytest.mark.needs("ZooKeeper")
def test_zookeeper_acquire_and_release_survive_lost_replies(to_zookeeper: Proxy, tmp_path: Path) -> None:
    lock, another = get_lock(tmp_path / "x"), get_lock(tmp_path / "x")
    creates, deletes = b"\x00\x00\x00\x01", b"\x00\x00\x00\x02"  # kinds of requests; a request begins with two numbers
    to_zookeeper.lose_reply(lambda request: request[8:12] == creates and b"__lock__" in request)
    assert lock.acquire(timeout=TIMEOUT_S) is True
    assert another.acquire(blocking=False) is False
    to_zookeeper.lose_reply(lambda request: request[8:12] == deletes)
    lock.release()
    assert to_zookeeper.lost_replies == 2
    assert another.acquire(timeout=TIMEOUT_S) is True
    another.release()
