"""Runs tooz's own driver tests against a node, and tests what they do not cover."""

import concurrent.futures
import importlib
import re
import sys
import threading
import types
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
import tooz
from tooz import coordination

from lockd.testing import InProcessLockd
from lockd_client import LockdClient, tooz_driver
from lockd_client.tooz_driver import LockdDriver, LockdLock
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.tiers import REPETITION

pytestmark = pytest.mark.slow


def stand_in(driver: str, name: str) -> None:
    """Registers a stub of another driver, whose class tooz's tests refer to, so that its library is not needed."""
    module = types.ModuleType(f"tooz.drivers.{driver}")
    setattr(module, name, type(name, (), {}))
    sys.modules.setdefault(module.__name__, module)


stand_in("etcd3gw", "Etcd3Driver")
stand_in("ipc", "IPCDriver")
stand_in("memcached", "MemcachedDriver")
theirs = importlib.import_module("tooz.tests.test_coordination")
their_job = theirs.try_to_lock_job
NAMES = sorted(unittest.TestLoader().getTestCaseNames(theirs.TestAPI))
ELECTIONS = [name for name in NAMES if re.search("elect|leader", name)]
GROUPS = [name for name in NAMES if name not in ELECTIONS and re.search("group|member|capabilities|test_timeout", name)]
LOCKS = [name for name in NAMES if name not in ELECTIONS + GROUPS]
REPEATED = [name for name in LOCKS if name.endswith(("_two_lock_process", "_release_broken"))]
"""tooz has the same tests with threads instead of processes, and this file has quicker ones that break a lock."""


def job(*arguments: Any) -> Any:
    """Runs in a spawned process, which imports this module to find it, and thereby installs the stub drivers."""
    return their_job(*arguments)


@contextmanager
def started(url: str, member_id: bytes = b"m1", **options: Any) -> Iterator[LockdDriver]:
    coordinator = coordination.get_coordinator(url, member_id, **options)
    assert isinstance(coordinator, LockdDriver)
    coordinator.start()
    try:
        yield coordinator
    finally:
        if coordinator.is_started:
            coordinator.stop()


@pytest.fixture
def coordinator(url: str) -> Iterator[LockdDriver]:
    with started(url) as coordinator:
        yield coordinator


@pytest.fixture
def result_of(url: str, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], unittest.TestResult]:
    """Runs one of tooz's own tests of drivers."""

    def run(name: str) -> unittest.TestResult:
        used = f"{url}?lock_timeout=10" if "broken" in name else url  # A break waits for the end of the lease.
        if name == "test_connection_error_bad_host":
            monkeypatch.setattr(tooz_driver, "DEFAULT_CALL_TIMEOUT_S", 0.5)
            used = f"{url}?timeout={TIMEOUT_S}"
        monkeypatch.setenv("TOOZ_TEST_URL", used)
        monkeypatch.setattr(theirs, "try_to_lock_job", job)
        result = unittest.TestResult()
        theirs.TestAPI(name).run(result)
        return result

    return run


def check_passed(result: unittest.TestResult) -> None:
    assert result.testsRun == 1
    assert [trace for _, trace in result.failures + result.errors] == []
    assert [reason for _, reason in result.skipped] == []


@pytest.mark.parametrize("name", [pytest.param(name, marks=REPETITION if name in REPEATED else ()) for name in LOCKS])
def test_tooz_driver_passes_the_upstream_lock_tests(result_of: Callable[[str], unittest.TestResult], name: str) -> None:
    check_passed(result_of(name))


@pytest.mark.parametrize("name", ELECTIONS)
def test_tooz_driver_passes_the_upstream_election_tests(
    result_of: Callable[[str], unittest.TestResult], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """tooz's tests first create and join the group, which lockd's elections do not need."""
    for call in ("create_group", "join_group"):
        monkeypatch.setattr(LockdDriver, call, done)
    check_passed(result_of(name))


def done(*_: object) -> coordination.CoordinatorResult[None]:
    future: concurrent.futures.Future[None] = concurrent.futures.Future()
    future.set_result(None)
    return coordination.CoordinatorResult(future)


@pytest.mark.parametrize("name", GROUPS)
def test_upstream_tooz_group_tests_are_skipped_as_not_implemented(
    result_of: Callable[[str], unittest.TestResult], name: str
) -> None:
    ((_, reason),) = result_of(name).skipped
    assert reason in ("", "not implemented") or reason.startswith("This test only works with coordinators that have")


def test_upstream_tooz_tests_are_discovered() -> None:
    assert len(LOCKS) >= 33
    assert len(ELECTIONS) >= 6
    assert len(GROUPS) >= 42
    assert {"test_get_lock", "test_heartbeat_loop", "test_get_shared_lock_locking_same_lock_twice"} <= set(LOCKS)


# ---- locks


def test_tooz_lock_is_held_under_the_tooz_prefix_with_the_member_id_as_owner(
    coordinator: LockdDriver, client: LockdClient
) -> None:
    with coordinator.get_lock(b"nightly") as lock:
        (holder,) = client.holders("tooz/locks/nightly")
        assert (holder.owner, holder.ttl, holder.token) == ("m1", 30, lock.fencing_token)
        assert client.check_token("tooz/locks/nightly", lock.fencing_token)
    assert lock.fencing_token == 0


@pytest.mark.parametrize(
    ("name", "key"),
    [
        (b"a/b", "a/b"),
        ("日本語".encode(), "日本語"),
        ("日本語", "日本語"),
        (b"\xff\x00%41 \xc2\x85", "%FF%00%2541 %C2%85"),
    ],
)
def test_lock_name_may_be_any_bytes(url: str, client: LockdClient, name: bytes, key: str) -> None:
    with started(url, namespace="names") as coordinator, coordinator.get_lock(name):
        assert [holder.name for holder in client.list("names/")] == [f"names/locks/{key}"]


def test_tooz_acquire_gives_up_after_the_time_given_as_blocking_or_timeout(coordinator: LockdDriver, url: str) -> None:
    with started(url, b"m2") as other, other.get_lock(b"bounded"):
        lock = coordinator.get_lock(b"bounded")
        assert not lock.acquire(blocking=0.1)
        assert not lock.acquire(timeout=0.1)
        assert not lock.acquire(blocking=0)
        assert not lock.acquire(blocking=False, timeout=60)


def test_waiters_are_served_in_arrival_order(coordinator: LockdDriver, client: LockdClient, url: str) -> None:
    order: list[int] = []

    def wait(number: int) -> None:
        with coordinator.get_lock(b"queue"):
            order.append(number)

    with started(url, b"m2") as other, other.get_lock(b"queue"):
        threads = [threading.Thread(target=wait, args=(number,)) for number in range(4)]
        for number, thread in enumerate(threads, 1):
            thread.start()
            eventually(lambda: client.get("tooz/locks/queue").waiters_count == number)  # noqa: B023  # asked at once
    for thread in threads:
        thread.join(TIMEOUT_S)
    assert order == [0, 1, 2, 3]


def test_self_deadlock_raises_lock_acquire_failed(coordinator: LockdDriver) -> None:
    with coordinator.get_lock(b"ring"), pytest.raises(coordination.LockAcquireFailed, match="waits for"):
        coordinator.get_lock(b"ring").acquire()


def test_thread_that_lost_a_tooz_lock_cannot_release_it_from_its_new_holder(
    coordinator: LockdDriver, client: LockdClient
) -> None:
    """A thread that lost its hold must not release the hold that another thread has acquired since."""
    lock = coordinator.get_lock(b"own")
    lock.acquire()
    client.break_hold(lock.fencing_token, reason="a test", stop_within=0)
    acquired, may_end = threading.Event(), threading.Event()

    def hold() -> None:
        with lock:
            acquired.set()
            may_end.wait(TIMEOUT_S)

    other = threading.Thread(target=hold)
    other.start()
    assert acquired.wait(TIMEOUT_S)
    assert not lock.release()
    assert client.is_locked("tooz/locks/own")
    may_end.set()
    other.join(TIMEOUT_S)
    assert not client.is_locked("tooz/locks/own")


def test_another_thread_may_release_the_lock(coordinator: LockdDriver) -> None:
    lock = coordinator.get_lock(b"handed over")
    lock.acquire()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        assert pool.submit(lock.release).result(TIMEOUT_S)
    assert not lock.acquired


def test_break_waits_until_the_holder_has_released_the_lock(
    coordinator: LockdDriver, client: LockdClient, url: str
) -> None:
    with started(url, b"m2", lock_timeout=600) as other, concurrent.futures.ThreadPoolExecutor(1) as pool:
        with other.get_lock(b"busy") as held:
            breaking = pool.submit(coordinator.get_lock(b"busy").break_)
            eventually(lambda: not held.acquired or breaking.done())
            assert client.is_locked("tooz/locks/busy")
        assert breaking.result(TIMEOUT_S)
        assert not client.is_locked("tooz/locks/busy")


def release_when_told(lock: LockdLock) -> None:
    """Releases a held lock as soon as a break begins, which would otherwise wait for the end of its lease."""
    lock._holds[-1].lock.on_lost(lock.release)


def test_break_releases_all_shared_holders(coordinator: LockdDriver, client: LockdClient, url: str) -> None:
    with started(url, b"m2") as other:
        mine, others = coordinator.get_lock(b"shared"), other.get_lock(b"shared")
        for lock in (mine, others):
            assert lock.acquire(shared=True)
            release_when_told(lock)
        assert others.break_()
        assert not others.break_()
        assert not client.is_locked("tooz/locks/shared")
        assert (mine.is_still_owner(), mine.release(), others.release()) == (False, False, False)


# ---- heartbeats


def test_heartbeat_renews_a_held_lock(url: str, client: LockdClient) -> None:
    with started(url, lock_timeout=600) as coordinator:
        lock = coordinator.get_lock(b"beat")
        assert not lock.heartbeat()
        with lock:
            eventually(lambda: client.holders("tooz/locks/beat")[0].lease_remaining < 599.9)
            before = client.holders("tooz/locks/beat")[0]
            assert lock.heartbeat()
            after = client.holders("tooz/locks/beat")[0]
            passed = after.age - before.age
            assert after.lease_remaining > before.lease_remaining - passed + 0.05
            assert (coordinator.heartbeat(), lock.acquired, lock.is_still_owner()) == (200, True, True)


def test_heartbeat_reports_a_lost_lock_once(coordinator: LockdDriver, client: LockdClient) -> None:
    lost, kept = coordinator.get_lock(b"lost"), coordinator.get_lock(b"kept")
    with kept:
        lost.acquire()
        client.break_hold(lost.fencing_token, reason="a test", stop_within=0)
        with pytest.raises(tooz.ToozError, match="lost: tooz/locks/lost$"):
            coordinator.heartbeat()
        assert coordinator.heartbeat() == 10
        assert (lost.heartbeat(), lost.is_still_owner(), kept.is_still_owner()) == (False, False, True)
        assert not lost.release()


def test_tooz_lock_is_renewed_automatically_without_heartbeat_calls(url: str, client: LockdClient) -> None:
    with started(url, lock_timeout=2) as coordinator, coordinator.get_lock(b"quiet") as lock:
        assert eventually(lambda: client.holders("tooz/locks/quiet")[0].age > 3)
        assert lock.is_still_owner()


def test_stopping_a_tooz_coordinator_releases_its_locks_and_group_leadership(url: str, client: LockdClient) -> None:
    with started(url, namespace="ended") as coordinator:
        coordinator.watch_elected_as_leader(b"g", lambda event: None)
        coordinator.run_watchers()
        coordinator.get_lock(b"a").acquire()
        shared = coordinator.get_lock(b"b")
        assert shared.acquire(shared=True)
        assert shared.acquire(shared=True)
        assert len(list(client.list("ended/"))) == 4
    assert list(client.list("ended/")) == []


@pytest.mark.usefixtures("stall_free_clock")
def test_tooz_coordinator_can_be_stopped_while_the_cluster_is_down(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster:
        url = f"lockd://{cluster.nodes[1].endpoint}?timeout=1&lock_timeout=600"
        coordinator = coordination.get_coordinator(url, b"m1")
        coordinator.start()
        lock = coordinator.get_lock(b"a")
        assert lock.acquire()
        cluster.kill(1)
        with pytest.raises((coordination.ToozConnectionError, coordination.OperationTimedOut)):
            coordinator.heartbeat()
        coordinator.heart.start()  # the heartbeat raises immediately, and tooz repeats it until one succeeds
        coordinator.stop()
        assert not coordinator.is_started


# ---- elections


@pytest.mark.parametrize("raises", [False, True])
def test_election_callback_that_blocks_for_three_ttls_or_raises_costs_no_lock(
    lockd_server: InProcessLockd, raises: bool
) -> None:
    def elected(event: coordination.LeaderElected) -> None:
        if raises:
            raise KeyError
        lockd_server.advance(90)

    with started(f"lockd://{lockd_server.endpoint}?lock_timeout=30") as coordinator:
        assert coordinator.get_lock(b"a").acquire()
        coordinator.watch_elected_as_leader(b"g", elected)
        with pytest.raises(KeyError) if raises else nullcontext():
            coordinator.run_watchers()
        lockd_server.advance(90)
        assert len(list(coordinator.client.list("tooz/"))) == 2


def test_lost_leadership_is_reported_and_regained(coordinator: LockdDriver, client: LockdClient) -> None:
    elected: list[tuple[bytes, bytes]] = []

    def called_back(event: coordination.LeaderElected) -> None:
        elected.append((event.group_id, event.member_id))

    coordinator.watch_elected_as_leader(b"g", called_back)
    coordinator.run_watchers()
    coordinator.run_watchers()
    assert elected == [(b"g", b"m1")]
    (holder,) = client.holders("tooz/leaders/g")
    client.break_hold(holder.token, reason="a test", stop_within=0)
    with pytest.raises(tooz.ToozError, match="lost: tooz/leaders/g$"):
        coordinator.heartbeat()
    coordinator.run_watchers()
    assert elected == [(b"g", b"m1")] * 2
    assert coordinator.get_leader(b"g").get() == b"m1"
    assert coordinator.stand_down_group_leader(b"g")
    assert not coordinator.stand_down_group_leader(b"g")


def test_tooz_group_has_no_leader_if_nobody_stands_for_election(coordinator: LockdDriver) -> None:
    with pytest.raises(coordination.WatchCallbackNotFound):
        coordinator.unwatch_elected_as_leader(b"g", lambda event: None)
    coordinator.run_elect_coordinator()
    assert coordinator.get_leader(b"g").get() is None


def test_group_leadership_does_not_block_a_lock_of_the_same_name(coordinator: LockdDriver) -> None:
    coordinator.watch_elected_as_leader(b"g", lambda event: None)
    coordinator.run_watchers()
    assert coordinator.get_lock(b"g").acquire(blocking=False)


def test_tooz_member_id_may_contain_arbitrary_bytes(url: str) -> None:
    member_id = b"\xff\x00%41" + "日本語".encode() * 100
    with started(url, member_id) as coordinator:
        coordinator.watch_elected_as_leader(b"g", lambda event: None)
        coordinator.run_watchers()
        assert coordinator.get_leader(b"g").get(TIMEOUT_S) == member_id


def test_watching_tooz_group_membership_raises_not_implemented(coordinator: LockdDriver) -> None:
    for watch in (coordinator.watch_join_group, coordinator.watch_leave_group):
        with pytest.raises(tooz.NotImplemented):
            watch(b"g", lambda event: None)


# ---- where, who, and what goes wrong


@pytest.mark.parametrize(
    "form", ["lockd://127.0.0.1:1,{}", "lockd://127.0.0.1:1?hosts={}", "lockd://?hosts=[::1]:1,{}"]
)
def test_tooz_driver_connects_with_a_url_that_lists_several_hosts(cluster: Cluster, form: str) -> None:
    with started(form.format(cluster.nodes[1].endpoint)) as coordinator, coordinator.get_lock(b"a"):
        assert len(coordinator.client.endpoints) == 2


@pytest.mark.parametrize("hosts", [["b:2", "c:3"], ("b:2, c:3",), "b:2,c:3"])
def test_hosts_can_be_given_as_a_keyword_argument(hosts: object) -> None:
    coordinator: Any = coordination.get_coordinator("lockd://a:1", b"me", hosts=hosts)
    assert coordinator._settings.client["endpoints"] == ["a:1", "b:2", "c:3"]


def test_hosts_of_another_type_are_refused() -> None:
    with pytest.raises(tooz.ToozError, match="hosts must be a string or a list of strings, not 2080"):
        coordination.get_coordinator("lockd://", b"me", hosts=["db1", 2080])


def test_url_without_a_host_uses_lockd_endpoints(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCKD_ENDPOINTS", url.removeprefix("lockd://"))
    with started("lockd://") as coordinator:
        assert coordinator.get_lock(b"a").acquire(blocking=False)


def test_url_options_set_the_namespace_and_lock_timeout(url: str, client: LockdClient) -> None:
    with started(f"{url}?timeout=500&namespace=app&membership_timeout=900") as coordinator:
        assert coordinator.lock_timeout == 500
        with coordinator.get_lock(b"a"):
            assert client.holders("app/locks/a")[0].ttl == 500
    with started(f"{url}?timeout=500&lock_timeout=750.5", lock_timeout=800) as coordinator:
        assert coordinator.lock_timeout == 800


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("lockd://db1?ca_cert=/ca.crt&x=1", "lockd has no option ca_cert, x; the options are cacert, cert,"),
        ("lockd://db1?timeout=soon", "timeout must be a positive number of seconds, not 'soon'"),
        ("lockd://db1?lock_timeout=0", "lock_timeout must be a positive number of seconds, not '0'"),
        ("lockd://me:secret@db1", "lockd:// takes no user and password; use the option token_file, or token"),
        ("lockd://db1?executor=none", "Unknown executor 'none' provided"),
    ],
)
def test_tooz_driver_rejects_invalid_url_options(url: str, message: str) -> None:
    with pytest.raises(tooz.ToozError) as caught:
        coordination.get_coordinator(url, b"m1")
    assert message in str(caught.value)
    assert "secret" not in str(caught.value)


def test_client_validation_error_becomes_a_tooz_error() -> None:
    coordinator = coordination.get_coordinator("lockd://db1?token=short", b"m1")
    with pytest.raises(tooz.ToozError, match="token has 5 characters") as caught:
        coordinator.start()
    assert not isinstance(caught.value, coordination.ToozConnectionError)
    assert not coordinator.is_started


def test_server_validation_error_becomes_a_tooz_error(url: str) -> None:
    with started(url, lock_timeout=0.5) as coordinator:
        with pytest.raises(tooz.ToozError, match="^lock_timeout .* 2 s to") as caught:
            coordinator.get_lock(b"a").acquire()
        assert caught.value.cause is caught.value.__cause__


def test_tooz_acquire_raises_if_the_coordinator_is_not_started(url: str) -> None:
    coordinator = coordination.get_coordinator(url, b"m1")
    with pytest.raises(tooz.ToozError, match="not started"):
        coordinator.get_lock(b"a").acquire()


def test_breaking_a_tooz_lock_requires_the_admin_role(tmp_path: Path) -> None:
    with running(tmp_path, 1, tls="none") as cluster:
        pki = cluster.secured.folder
        url = f"lockd://{cluster.nodes[1].endpoint}?namespace=ci&cacert={pki / 'ca.crt'}"
        with (
            started(url, token_file=pki / "ci.token") as worker,
            started(url, b"m2", token_file=pki / "admin.token") as admin,
        ):
            held = worker.get_lock(b"a")
            held.acquire()
            release_when_told(held)
            with pytest.raises(tooz.ToozError, match="^Permission denied"):
                worker.get_lock(b"a").break_()
            assert admin.get_lock(b"a").break_()


def test_get_coordinator_checks_the_required_characteristics(url: str) -> None:
    wanted = (coordination.Characteristics.LINEARIZABLE, coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS)
    assert isinstance(coordination.get_coordinator(url, b"m1", characteristics=wanted), LockdDriver)
    with pytest.raises(coordination.ToozDriverChosenPoorly):
        coordination.get_coordinator(url, b"m1", characteristics=(coordination.Characteristics.NON_TIMEOUT_BASED,))


def test_a_lock_needs_a_name(coordinator: LockdDriver) -> None:
    with pytest.raises(ValueError, match="name"):
        LockdLock(coordinator, b"")


def test_missing_tooz_error_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "tooz", None)
    monkeypatch.delitem(sys.modules, tooz_driver.__name__)
    with pytest.raises(ImportError, match=r"pip install 'tooz>="):
        importlib.import_module(tooz_driver.__name__)
