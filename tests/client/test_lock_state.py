"""Runs the flows of locks and sessions step by step, to test what can happen between two steps."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from lockd_client import SessionLost
from lockd_client._config.settings import Settings
from lockd_client._engine.engine import Engine
from lockd_client._holds.lock_calls import Grant
from lockd_client._holds.lock_state import LockSpec, LockState
from lockd_client._holds.session_state import SessionState
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.translate import Opened
from lockd_client.clock import now
from lockd_client.proto import lockd_pb2
from lockd_client.values import RenewAnswer

WANTS = LockSpec(names=(("a", False),), ttl=0)


class Driver:
    """A transport with an unconnected engine. `before` runs once before the engine is locked, to simulate another
    thread.
    """

    def __init__(self) -> None:
        settings = Settings(endpoints=("a:1",))
        self.engine = Engine(settings.endpoints, Credentials(settings), timeout=10, rng=lambda: 1.0)
        self.before: list[Callable[[], object]] = []

    @contextmanager
    def locked_engine(self) -> Iterator[Engine]:
        while self.before:
            self.before.pop()()
        yield self.engine

    def schedule_callback(self, callback: Callable[[], object], owner: object = None) -> None:
        callback()

    def defer_if_finalizing(self, work: Callable[[], object]) -> bool:
        return False

    @property
    def given_back(self) -> list[int]:
        """Returns the fencing tokens that are being released in the background."""
        messages = [operation.call.message for operation in self.engine.unfinished]
        return [message.token for message in messages if isinstance(message, lockd_pb2.UnlockRequest)]


def opened(driver: Driver) -> SessionState:
    session = SessionState(driver, 30, None, lambda _: None)
    flow = session.open()
    next(flow)
    time = now()
    with pytest.raises(StopIteration):
        flow.send(Opened(1, 30, RenewAnswer(renewed=True, lease_remaining=30, deadline=time + 30, sent=time)))
    return session


def test_grant_is_released_if_its_session_is_lost_during_acquire() -> None:
    """The background thread loses the session after its lease was checked, but before the hold is recorded."""
    driver = Driver()
    session = opened(driver)
    lease = session.require_open()
    holding = LockState(driver, WANTS, auto_renew=True, signal=lambda _: None, session=session.get)
    flow = holding.acquire("agent", 0)
    next(flow)
    granted = Grant(token=7, deadline=0, sent=0)
    driver.before.append(lambda: driver.engine.leases.lose(lease))
    with pytest.raises(SessionLost):
        flow.send(granted)
    assert (holding.is_owned, holding.is_taken, driver.given_back) == (False, False, [7])
