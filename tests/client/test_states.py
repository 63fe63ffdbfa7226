"""Checks the state of a hold while renewals fail, and renewals that depend on reported progress."""

import asyncio
import math
from collections.abc import Iterator

import grpc
import pytest

from lockd_client import (
    AsyncLock,
    AsyncLockdClient,
    AsyncSession,
    InvalidArgument,
    Lock,
    LockdClient,
    LockLost,
    NotOwned,
    State,
)
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.support.client_time import ClientClock
from tests.support.eventually import async_eventually, eventually

REFUSED = Fail(grpc.StatusCode.INTERNAL, "FAILED")


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


@pytest.fixture
def client(node: FakeNode) -> Iterator[LockdClient]:
    with LockdClient(port=node.port) as client:
        yield client


def state_of(what: Lock | AsyncLock | AsyncSession) -> State | None:
    """Returns a lock's state through a call, because a type checker assumes that a property does not change."""
    return what.state


def renewals(node: FakeNode) -> int:
    return len(node.calls(lockd_pb2.RenewRequest))


def fail_renewals(node: FakeNode, count: int) -> None:
    node.before.extend([REFUSED] * count)


def test_lock_reports_a_connection_state_only_while_it_is_held(client: LockdClient) -> None:
    lock = client.lock("a")
    assert state_of(lock) is None
    with lock:
        assert state_of(lock) is State.CONNECTED
    assert state_of(lock) is None


@pytest.mark.slow
def test_failed_renewals_suspend_a_lock_until_one_succeeds(
    node: FakeNode, client: LockdClient, client_clock: ClientClock
) -> None:
    lock, told = client.lock("a", ttl=4), list[State]()
    lock.on_state(told.append)
    with lock:
        fail_renewals(node, 4)  # at 1.33 s, and then every 0.4 s; suspended 2.54 s after the grant
        client_clock.advance_until(lambda: len(told) == 2)
        lock.check()
        assert (told, lock.state) == ([State.SUSPENDED, State.CONNECTED], State.CONNECTED)


@pytest.mark.slow
def test_lock_is_suspended_and_then_lost_when_its_node_stops(
    node: FakeNode, client: LockdClient, client_clock: ClientClock
) -> None:
    lock, told = client.lock("a", ttl=2), list[State]()
    lock.on_state(told.append)
    lock.on_lost(lambda: told.append(State.LOST))
    lock.acquire()
    node.stop()
    client_clock.advance_until(lock.lost.is_set)
    eventually(lambda: len(told) == 3)
    assert (told, lock.state) == ([State.SUSPENDED, State.LOST, State.LOST], State.LOST)
    with pytest.raises(LockLost):
        lock.release()
    assert lock.state is None


@pytest.mark.slow
def test_lock_is_reported_as_lost_when_its_client_session_is_lost(
    node: FakeNode, client: LockdClient, client_clock: ClientClock
) -> None:
    session, told = client.open_session(ttl=2), list[State]()
    session.on_state(told.append)
    lock = client.lock("a", session=session)
    lock.acquire()
    assert (session.state, lock.state) == (State.CONNECTED, State.CONNECTED)
    node.stop()
    client_clock.advance_until(lambda: State.SUSPENDED in told)
    client_clock.advance_until(session.lost.is_set)
    assert (session.state, lock.state) == (State.LOST, State.LOST)


@pytest.mark.slow
def test_lock_that_requires_progress_reports_is_lost_if_its_holder_makes_none(
    node: FakeNode, client: LockdClient, client_clock: ClientClock
) -> None:
    lock = client.lock("a", ttl=2, progress_within=0.1)
    lock.acquire()
    client_clock.advance_until(lock.lost.is_set)
    assert renewals(node) == 0
    with pytest.raises(LockLost):
        lock.progress()


@pytest.mark.slow
def test_lock_is_renewed_while_progress_is_reported(
    node: FakeNode, client: LockdClient, client_clock: ClientClock
) -> None:
    def condition() -> bool:
        lock.progress()
        return renewals(node) >= 3

    with client.lock("a", ttl=2, progress_within=0.5) as lock:
        client_clock.advance_until(condition)
    with pytest.raises(NotOwned):
        lock.progress()


def test_late_progress_report_resumes_renewals_of_a_suspended_lock(
    node: FakeNode, client: LockdClient, client_clock: ClientClock
) -> None:
    with client.lock("a", ttl=4, progress_within=0.1) as lock:
        client_clock.advance(3)
        assert state_of(lock) is State.SUSPENDED
        lock.progress()
        eventually(lambda: renewals(node) == 1)
        eventually(lambda: lock.state is State.CONNECTED)


@pytest.mark.parametrize("within", [0, -1, math.nan])
def test_lock_rejects_a_progress_report_timeout_that_is_not_positive(client: LockdClient, within: float) -> None:
    with pytest.raises(InvalidArgument, match="progress_within"):
        client.lock("a", progress_within=within)
    client.lock("a", progress_within=math.inf)


def test_lock_rejects_a_progress_report_timeout_unless_it_renews_its_own_lease_automatically(
    client: LockdClient,
) -> None:
    with pytest.raises(InvalidArgument, match="progress_within requires auto_renew"):
        client.lock("a", progress_within=5, auto_renew=False)
    with pytest.raises(InvalidArgument, match="progress_within requires auto_renew"):
        client.lock("a", ttl=0, progress_within=5)
    with client.open_session() as session, pytest.raises(InvalidArgument, match="progress_within requires auto_renew"):
        client.lock("a", session=session, progress_within=5)


def test_asyncio_locks_and_sessions_report_their_state(node: FakeNode, client_clock: ClientClock) -> None:
    async def use() -> None:
        async with AsyncLockdClient(port=node.port) as client:
            lock, told = client.lock("a", ttl=4, progress_within=0.1), list[State]()
            lock.on_state(told.append)
            async with lock:
                assert state_of(lock) is State.CONNECTED
                client_clock.advance(3)
                await async_eventually(lambda: told == [State.SUSPENDED])
                lock.progress()
                await async_eventually(lambda: told == [State.SUSPENDED, State.CONNECTED])
            async with await client.open_session() as session:
                assert state_of(session) is State.CONNECTED
            assert state_of(lock) is state_of(session) is None

    asyncio.run(use())
