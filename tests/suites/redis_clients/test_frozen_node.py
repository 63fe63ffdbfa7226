"""A command that waited on a frozen node must not harm what its client has since done through another node.

Redis discards the writes of a former master, but every lockd node stays one. redis-semaphore and Laravel make this
matter, because a lock object sends the same value each time that it is acquired.
"""

import contextlib
import hashlib
import socket
from collections.abc import Callable, Iterator

import pytest
import redis
from redis.lock import Lock

from tests.suites.fuzz.resp import encode
from tests.suites.redis_clients.nodes import HOST, RedisCluster, running_with_redis
from tests.support.eventually import TIMEOUT_S, sleep_in_real_time

pytestmark = pytest.mark.slow

TTL_S = 3600
FROZEN_S = 2.5


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisCluster]:
    with running_with_redis(tmp_path_factory.mktemp("nodes")) as cluster:
        yield cluster


def script(text: str, name: str, *arguments: bytes) -> bytes:
    digest = hashlib.sha1(text.encode()).hexdigest()
    return encode([b"EVALSHA", digest.encode(), b"1", name.encode(), b"value", *arguments])


def release(name: str) -> bytes:
    return script(Lock.LUA_RELEASE_SCRIPT, name)


def shorten(name: str) -> bytes:
    return script(Lock.LUA_REACQUIRE_SCRIPT, name, b"2000")


def acquire_again(lock: Lock) -> None:
    lock.release()
    assert lock.acquire(token="value")


CASES: dict[str, tuple[Callable[[str], bytes], Callable[[Lock], object]]] = {
    "release, then acquire": (release, acquire_again),
    "shorten, then acquire": (shorten, acquire_again),
    "shorten, then extend": (shorten, Lock.reacquire),
}
"""The command that is left on the frozen node, and what the client does next."""


@pytest.mark.parametrize("connection", ["closed", "open"])
def test_old_command_on_a_thawed_node_neither_ends_nor_shortens_the_lock(cluster, connection):
    leader = cluster.wait_until_healthy()
    frozen = cluster.others(leader)[0]
    with contextlib.ExitStack() as stack:
        other = stack.enter_context(redis.Redis(HOST, cluster.redis_ports[leader], socket_timeout=TIMEOUT_S))
        address = HOST, cluster.redis_ports[frozen]
        sockets = {case: stack.enter_context(socket.create_connection(address, TIMEOUT_S)) for case in CASES}
        for case, old in sockets.items():
            old.sendall(encode([b"SET", f"{connection}/{case}".encode(), b"value", b"NX", b"EX", b"%d" % TTL_S]))
            assert old.recv(100) == b"+OK\r\n"
        with cluster.paused(frozen):
            for case, (command, go_on) in CASES.items():
                sockets[case].sendall(command(f"{connection}/{case}"))
                if connection == "closed":
                    sockets[case].shutdown(socket.SHUT_WR)  # To the node this is a close, but the reply can be read.
                lock = other.lock(f"{connection}/{case}", timeout=TTL_S)
                lock.local.token = b"value"
                go_on(lock)
            if connection == "open":
                sleep_in_real_time(FROZEN_S)
        for old in sockets.values():
            old.recv(1000)
        assert [case for case in CASES if other.ttl(f"{connection}/{case}") < TTL_S / 2] == []
