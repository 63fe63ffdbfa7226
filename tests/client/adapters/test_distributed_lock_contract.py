"""Checks the guarantees that all backends (lockd, Redis, ZooKeeper and files) give, with real processes."""

import json
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from lockd_client import DeadlockError, InvalidArgument, NotOwned
from lockd_client.distributed_lock import get_lock, get_locking_server, get_read_lock, get_write_lock, update_config
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.distributed_lock_user import User
from tests.client.adapters.peers import redis_server, zookeeper_server
from tests.support.client_time import LONG_TTL_S
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

REFUSED_S = 0.1  # the wait of a process that should not get the lock
SHORT_TTL_S = 2
OUTLASTED_S = 5.0  # longer than a lease or session of SHORT_TTL_S lasts without renewal
PROCESSES = 4
ROUNDS = 12


@dataclass
class Backend:
    kind: str
    config: dict[str, Any]
    folder: Path

    @property
    def entry(self) -> dict[str, Any]:
        return {"type": self.kind, "config": self.config}

    @property
    def shares_reads(self) -> bool:
        return self.kind != "redis"

    def name(self, word: str) -> str:
        return str(self.folder / word)

    def user(self) -> User:
        """Starts a process that uses this backend, for a single test."""
        return user_of(self.entry, self.folder)

    def user_with_a_short_ttl(self) -> User:
        """Starts a process whose locks expire soon after it stops renewing them."""
        short = {key: SHORT_TTL_S for key in ("ttl", "timeout") if key in self.config}
        return user_of({"type": self.kind, "config": self.config | short}, self.folder)


def user_of(entry: dict[str, Any], folder: Path) -> User:
    file = folder / "locking.yml"
    file.write_text(json.dumps([entry]))
    return User({"ISF_DISTRIBUTED_LOCK_CONFIG": str(file)})


@pytest.fixture(
    scope="module",
    params=[
        "lockd",
        pytest.param("redis", marks=pytest.mark.needs("Redis")),
        pytest.param("zookeeper", marks=pytest.mark.needs("ZooKeeper")),
        "file",
    ],
)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Any]]:
    """Starts each backend in turn, with leases and sessions that outlast any stall."""
    with ExitStack() as stack:
        match request.param:
            case "lockd":
                cluster = stack.enter_context(running(tmp_path_factory.mktemp("lockd"), size=1))
                yield "lockd", {"endpoints": cluster.endpoints(), "ttl": LONG_TTL_S}
            case "redis":
                redis = stack.enter_context(redis_server())
                yield "redis", {"host": redis.host, "port": redis.port, "ttl": LONG_TTL_S}
            case "zookeeper":
                zookeeper = stack.enter_context(zookeeper_server())
                yield "zookeeper", {"hosts": zookeeper.host, "port": zookeeper.port, "timeout": LONG_TTL_S}
            case _:
                yield "file", {}


@pytest.fixture(scope="module")
def first(server: tuple[str, Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    """Provides another process, which the tests share. Each test uses its own lock names."""
    with user_of({"type": server[0], "config": server[1]}, tmp_path_factory.mktemp("first")) as user:
        yield user


@pytest.fixture(scope="module")
def second(server: tuple[str, Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    with user_of({"type": server[0], "config": server[1]}, tmp_path_factory.mktemp("second")) as user:
        yield user


@pytest.fixture
def backend(server: tuple[str, Any], tmp_path: Path) -> Iterator[Backend]:
    """Configures this process to use the backend under test too."""
    backend = Backend(*server, tmp_path)
    update_config([backend.entry])
    yield backend
    CHOICE.forget()


def test_distributed_lock_is_exclusive_between_processes(backend: Backend) -> None:
    counter = backend.folder / "counter"
    counter.write_text("0")
    with ExitStack() as stack:
        users = [stack.enter_context(backend.user()) for _ in range(PROCESSES)]
        for user in users:
            user.ask("count", name=backend.name("counted"), file=str(counter), rounds=ROUNDS)
        assert [user.answer() for user in users] == [ROUNDS] * PROCESSES
    assert counter.read_text() == str(PROCESSES * ROUNDS)


def test_distributed_lock_is_exclusive_between_threads(backend: Backend) -> None:
    counter = backend.folder / "counter"
    counter.write_text("0")

    def work(_: int) -> None:
        with get_lock(backend.name("threads")):
            number = int(counter.read_text())
            counter.write_text(str(number + 1))

    with ThreadPoolExecutor(PROCESSES) as threads:
        list(threads.map(work, range(PROCESSES * ROUNDS)))
    assert counter.read_text() == str(PROCESSES * ROUNDS)


def test_threads_that_share_a_lock_object_acquire_in_arrival_order(backend: Backend) -> None:
    lock, order = get_lock(backend.name("shared object")), list[int]()

    def work(number: int) -> None:
        with lock:
            order.append(number)

    with ThreadPoolExecutor(3) as threads, lock:
        for number in range(3):
            threads.submit(work, number)
            eventually(lambda: len(lock._mutex._queue) == number + 2)  # noqa: B023  # it is called here
    assert order == [0, 1, 2]


def test_held_lock_excludes_other_processes_until_released(backend: Backend, first: User, second: User) -> None:
    name = backend.name("turns")
    assert first.acquire(name) is True
    assert second.acquire(name, timeout=REFUSED_S) is False
    assert second.acquire(name, timeout=0) is False
    assert second.acquire(backend.name("another"), timeout=0) is True
    second.ask("acquire", name=name, kind="lock", timeout=None)
    assert first.release(name) == "released"
    assert second.answer() is True
    assert first.acquire(name, timeout=REFUSED_S) is False


def test_read_locks_are_shared_if_the_backend_supports_sharing(backend: Backend, first: User, second: User) -> None:
    name = backend.name("shared")
    with get_read_lock(name):
        assert first.acquire(name, "read", timeout=REFUSED_S) is backend.shares_reads
        assert second.acquire(name, "read", timeout=REFUSED_S) is backend.shares_reads


@pytest.mark.parametrize("kind", ["write", "lock"])
def test_read_lock_excludes_writers_until_released(backend: Backend, first: User, second: User, kind: str) -> None:
    name = backend.name("read")
    assert first.acquire(name, "read") is True
    assert second.acquire(name, kind, timeout=REFUSED_S) is False
    assert first.release(name, "read") == "released"
    assert second.acquire(name, kind, timeout=TIMEOUT_S) is True


@pytest.mark.parametrize("kind", ["write", "lock"])
def test_write_lock_excludes_readers_until_released(backend: Backend, first: User, second: User, kind: str) -> None:
    name = backend.name("written")
    assert first.acquire(name, kind) is True
    assert second.acquire(name, "read", timeout=REFUSED_S) is False
    assert first.release(name, kind) == "released"
    assert second.acquire(name, "read", timeout=TIMEOUT_S) is True


def test_readers_in_one_process_release_independently(backend: Backend, first: User) -> None:
    name = backend.name("readers")
    stays = get_read_lock(name)
    with get_read_lock(name):
        assert stays.acquire(timeout=REFUSED_S) is backend.shares_reads
    assert first.acquire(name, "write", timeout=REFUSED_S) is not backend.shares_reads
    if backend.shares_reads:
        stays.release()
        assert first.acquire(name, "write", timeout=TIMEOUT_S) is True


@pytest.mark.parametrize("kind", ["read", "write"])
def test_lock_can_be_acquired_after_its_holder_is_killed(backend: Backend, first: User, kind: str) -> None:
    name = backend.name("killed")
    with backend.user_with_a_short_ttl() as holder:
        assert holder.acquire(name, kind) is True
        holder.kill()
        assert first.acquire(name, timeout=TIMEOUT_S) is True


def test_killed_waiter_does_not_block_others(backend: Backend, first: User, second: User) -> None:
    name = backend.name("killed waiting")
    with backend.user_with_a_short_ttl() as waiting:
        assert first.acquire(name) is True
        waiting.ask("acquire", name=name, kind="lock", timeout=None)
        waiting.kill()
        second.ask("acquire", name=name, kind="lock", timeout=TIMEOUT_S)
        assert first.release(name) == "released"
        assert second.answer() is True


def test_interrupted_waiter_does_not_block_others(backend: Backend, first: User, second: User) -> None:
    name = backend.name("interrupted")
    with backend.user() as waiting:
        assert first.acquire(name) is True
        assert waiting.call("acquire_until_interrupted", name=name, after_s=REFUSED_S) == "KeyboardInterrupt"
        assert first.release(name) == "released"
        assert second.acquire(name, timeout=TIMEOUT_S) is True


def test_holder_paused_past_its_ttl_gets_lock_lost(backend: Backend, first: User) -> None:
    """The file backend is an exception, because its locks do not expire."""
    name = backend.name("stood still")
    with backend.user_with_a_short_ttl() as holder:
        assert holder.acquire(name) is True
        holder.send(signal.SIGSTOP)
        is_let_in = first.acquire(name, timeout=REFUSED_S if backend.kind == "file" else TIMEOUT_S)
        holder.send(signal.SIGCONT)
        assert (is_let_in, holder.release(name)) == (
            (False, "released") if backend.kind == "file" else (True, "LockLost")
        )
        assert first.acquire(name, timeout=REFUSED_S if is_let_in else TIMEOUT_S) is not is_let_in


def test_timed_out_waiter_does_not_block_others(backend: Backend, first: User, second: User) -> None:
    name = backend.name("gave up")
    assert first.acquire(name, "read") is True
    assert second.acquire(name, "write", timeout=REFUSED_S) is False
    assert first.release(name, "read") == "released"
    assert first.acquire(name, "write", timeout=TIMEOUT_S) is True


def test_with_block_holds_the_lock_and_releases_it_on_an_exception(backend: Backend, first: User) -> None:
    name = backend.name("body")
    with pytest.raises(ZeroDivisionError), get_write_lock(name) as lock:
        assert lock.name == name
        assert first.acquire(name, timeout=REFUSED_S) is False
        _ = 1 / 0
    assert first.acquire(name, timeout=TIMEOUT_S) is True


def test_forked_child_neither_holds_nor_can_release_its_parents_lock(backend: Backend, first: User) -> None:
    name = backend.name("forked")
    with backend.user() as parent:
        assert parent.acquire(name) is True
        assert parent.call("in_a_fork", name=name, kind="lock") == ["LockLost", False]
        assert first.acquire(name, timeout=REFUSED_S) is False
        assert parent.release(name) == "released"
        assert first.acquire(name, timeout=TIMEOUT_S) is True


def test_forked_child_can_acquire_after_its_parent_releases(backend: Backend) -> None:
    """The child then excludes its parent until it releases the lock or exits."""
    name = backend.name("after the fork")
    with backend.user_with_a_short_ttl() as parent:
        assert parent.acquire(name) is True
        assert parent.call("in_a_fork_after_release", name=name) == [True, False]
        assert parent.acquire(name, timeout=TIMEOUT_S) is True


def test_forked_child_exits_promptly_without_releasing_its_parents_lock(backend: Backend, first: User) -> None:
    name = backend.name("ended child")
    with backend.user() as parent:
        assert parent.acquire(name) is True
        assert parent.call("end_in_a_fork") == 0
        assert first.acquire(name, timeout=REFUSED_S) is False
        assert parent.release(name) == "released"


def test_lock_object_rejects_a_second_acquire_or_release(backend: Backend) -> None:
    lock = get_lock(backend.name("once"))
    with pytest.raises(NotOwned):
        lock.release()
    with lock:
        assert lock.acquire(blocking=False) is False
        with pytest.raises(DeadlockError):
            lock.acquire()
    with pytest.raises(NotOwned):
        lock.release()
    with lock:
        pass


def test_two_lock_objects_with_the_same_name_exclude_each_other(backend: Backend) -> None:
    name = backend.name("objects")
    with ThreadPoolExecutor(1) as thread, get_lock(name):
        assert get_write_lock(name).acquire(blocking=False) is False
        assert get_read_lock(name).acquire(timeout=0) is False
        assert thread.submit(lambda: get_lock(name).acquire(timeout=REFUSED_S)).result() is False
        other = get_lock(name)
        waiting = thread.submit(lambda: other.acquire(timeout=TIMEOUT_S))
    assert waiting.result() is True
    other.release()


def test_unreferenced_lock_stays_held_until_its_process_exits(backend: Backend, first: User) -> None:
    name = backend.name("forgotten")
    with backend.user_with_a_short_ttl() as holder:
        assert holder.call("acquire_and_forget", name=name) is True
        assert first.acquire(name, timeout=OUTLASTED_S) is False
    assert first.acquire(name, timeout=TIMEOUT_S) is True


def test_only_the_lockd_backend_detects_a_thread_waiting_for_a_lock_that_it_already_holds(backend: Backend) -> None:
    """Only lockd detects this deadlock, because the other backends do not know about threads."""
    name = backend.name("itself")
    with get_lock(name):
        if backend.kind == "lockd":
            with pytest.raises(DeadlockError):
                get_lock(name).acquire()
        else:
            assert get_lock(name).acquire(timeout=REFUSED_S) is False


@pytest.mark.parametrize(
    "word", ["with a space, a 'quote' and a \\", "日本語", "a%2Fb", "-dash", "e\u0301 is not é", "..x", ".", "x" * 100]
)
def test_unusual_paths_are_valid_names_on_every_backend(backend: Backend, first: User, word: str) -> None:
    name = backend.name(word)
    with get_lock(name):
        assert first.acquire(name, timeout=0) is False
        assert first.acquire(f"{name}/below", timeout=TIMEOUT_S) is True
        assert first.acquire(f"{name}2", timeout=TIMEOUT_S) is True


def test_lock_name_may_be_a_path_object(backend: Backend) -> None:
    with get_lock(backend.folder / "path") as lock:
        assert lock.name == backend.name("path")
        assert repr(lock) == f"<DistributedLock {lock.name!r} held>"


@pytest.mark.parametrize("name", ["", b"/bytes"])
def test_get_lock_rejects_an_invalid_lock_name(backend: Backend, name: Any) -> None:
    with pytest.raises(InvalidArgument, match="name must be a non-empty path, not"):
        get_lock(name)


@pytest.mark.parametrize("timeout", [-0.5, -2, float("nan")])
def test_distributed_lock_acquire_rejects_an_invalid_timeout(backend: Backend, timeout: float) -> None:
    with pytest.raises(InvalidArgument, match="timeout must be at least 0 seconds"):
        get_lock(backend.name("timeout")).acquire(timeout=timeout)


def test_get_locking_server_returns_the_config_of_the_backend_in_use(backend: Backend) -> None:
    assert get_locking_server() == backend.entry


def test_fencing_tokens_increase_on_lockd_and_are_zero_on_other_backends(backend: Backend) -> None:
    tokens = []
    for _ in range(3):
        with get_lock(backend.name("fenced")) as lock:
            tokens.append(lock.token)
    assert lock.token == 0
    assert (sorted(set(tokens)) == tokens and tokens[0] > 0) if backend.kind == "lockd" else tokens == [0, 0, 0]
