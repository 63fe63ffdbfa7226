"""Interrupts conversions, hand-overs and freezes with a signal handler that raises, at one line after another."""

import asyncio
import contextlib
from collections.abc import Callable

import pytest

import lockd_client
from lockd_client import Lock, Mode
from lockd_client._engine.engine import Engine
from lockd_client._holds.replacement import Replacement
from tests.support.interrupting import Interrupted, Tracing, handling, interrupt

pytestmark = pytest.mark.slow

PACKAGE = str(lockd_client.__path__[0])
LINES_MIN = 100
STRIDE = 11
"""Only one line in this many is interrupted, to save time. Set it to 1 after changing how signals are handled."""


def interrupt_line_by_line(attempt: Callable[[Tracing], None]) -> None:
    attempts = 0
    with handling() as handled:
        while attempts == len(handled):
            attempts += 1
            attempt(Tracing(PACKAGE, attempts * STRIDE))
    assert attempts * STRIDE > LINES_MIN


def test_interrupted_lock_upgrade_keeps_the_lock_with_the_current_fencing_token(lockd_server, client):
    def attempt(tracing: Tracing) -> None:
        with client.lock("a", shared=True) as lock:
            with contextlib.suppress(Interrupted), tracing:
                lock.upgrade()
            lockd_server.advance(0)
            (holder,) = client.holders("a")
            assert (lock.token, lock.names) == (holder.token, (("a", holder.mode is Mode.SHARED),)), tracing.where

    interrupt_line_by_line(attempt)


def test_interrupted_lock_detach_leaves_no_orphaned_lock_on_the_server(lockd_server, client):
    def attempt(tracing: Tracing) -> None:
        tickets = []
        with client.lock("a") as lock:
            with contextlib.suppress(Interrupted), tracing:
                tickets.append(lock.detach(600))
            lockd_server.advance(0)
            expected = tickets or [lock.token] * lock.owned
            assert [holder.token for holder in client.holders("a")] == expected, tracing.where
        for ticket in tickets:
            client.unlock(ticket)

    interrupt_line_by_line(attempt)


def test_interrupted_lock_takeover_leaves_the_lock_either_with_its_previous_holder_or_free(lockd_server, client):
    def attempt(tracing: Tracing) -> None:
        ticket = client.try_lock("a", ttl=600).token
        lock: Lock = client.take_over(ticket)
        is_acquired = False
        with contextlib.suppress(Interrupted), tracing:
            is_acquired = lock.acquire()
        lockd_server.advance(0)
        tokens = [holder.token for holder in client.holders("a")]
        assert lock.owned == is_acquired, tracing.where
        assert tokens in ([[lock.token]] if is_acquired else [[ticket], []]), tracing.where
        if is_acquired:
            lock.release()
        client.unlock(ticket)

    interrupt_line_by_line(attempt)


def test_an_interrupted_freeze_leaves_nothing_frozen(lockd_server, client):
    def attempt(tracing: Tracing) -> None:
        token = 0
        with contextlib.suppress(Interrupted), tracing:
            token = client.freeze("db/", reason="test")
        lockd_server.advance(0)
        assert (client.thaw("db/") is not None) == bool(token), tracing.where

    interrupt_line_by_line(attempt)


@pytest.mark.parametrize(
    ("owner", "step"), [(Replacement, "begin"), (Engine, "submit"), (Replacement, "_decode"), (Replacement, "settle")]
)
def test_interrupted_asyncio_lock_downgrade_leaves_client_and_server_agreeing_on_the_mode(
    lockd_server, lockd_async_client, client, monkeypatch, owner, step
):
    """A client that has moved to threads defers signal handlers, and runs them between the steps of a call."""
    lockd_async_client._transport.leave_first_loop()
    original = getattr(owner, step)

    def interrupt_afterwards(*arguments):
        monkeypatch.setattr(owner, step, original)
        result = original(*arguments)
        interrupt()
        return result

    async def test() -> None:
        async with lockd_async_client.lock("a") as lock:
            monkeypatch.setattr(owner, step, interrupt_afterwards)
            with handling(), pytest.raises(Interrupted):
                await lock.downgrade()
            await lockd_server.advance_async(0)
            (holder,) = client.holders("a")
            assert (lock.token, lock.names) == (holder.token, (("a", holder.mode is Mode.SHARED),))
            await lock.downgrade()
        assert not client.is_locked("a")

    asyncio.run(test())
