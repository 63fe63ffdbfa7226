"""Notices when an event loop is blocked or stopped while a lease needs to be renewed."""

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import suppress

from lockd_client._core.engine import Engine
from lockd_client._rpc.methods import RENEWALS
from lockd_client.clock import now

BLOCKED_S = 0.25
"""A loop counts as blocked if it does not run a callback within this time."""
LOOKS = 5
"""The watchdog checks for the response this many times within BLOCKED_S."""
SLEEP_MAX_S = 1.0
"""The longest sleep while leases are held. Timers stop while the machine is suspended, but leases do not."""


class Watchdog:
    """A thread that calls `on_blocked` once if `loop` does not respond while a renewal is due or in flight.

    The thread runs only while the engine has leases, and leaves the loop alone between renewals. `mutex` protects the
    engine, and the callers of `wake()` and `stop()` must hold it.
    """

    def __init__(
        self, engine: Engine, mutex: threading.RLock, loop: asyncio.AbstractEventLoop, on_blocked: Callable[[], object]
    ) -> None:
        self.wakes_at = math.inf
        """Call `wake()` if a lease is due before this time."""
        self._engine = engine
        self._changed = threading.Condition(mutex)
        self._loop = loop
        self._on_blocked = on_blocked
        self._is_running = False
        self._is_stopped = False

    def wake(self) -> None:
        if not self._is_running:
            try:
                threading.Thread(target=self._run, name="lockd-watchdog", daemon=True).start()
            except RuntimeError:  # The process has reached its thread limit. The loop still renews the leases.
                return
            self._is_running = True
        self.wakes_at = -math.inf
        self._changed.notify()

    def stop(self) -> None:
        self._is_stopped, self.wakes_at = True, -math.inf
        self._changed.notify()

    def _run(self) -> None:
        leases = self._engine.leases
        with self._changed:
            while not self._is_stopped:
                if not self._is_renewing():
                    time = now()
                    self.wakes_at = min(leases.next_due(), time + SLEEP_MAX_S)
                    self._changed.wait(self.wakes_at - time)
                    if leases.next_due() == math.inf and not self._is_stopped:
                        self._is_running, self.wakes_at = False, math.inf
                        return
                elif not self._loop_responds() and self._is_renewing():
                    break
            else:
                return
        self._on_blocked()

    def _is_renewing(self) -> bool:
        """Returns whether a lease is due, or a renewal has not been answered yet."""
        engine = self._engine
        return engine.leases.next_due() <= now() or any(each.call.method in RENEWALS for each in engine.unfinished)

    def _loop_responds(self) -> bool:
        responded = threading.Event()
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(responded.set)
        self.wakes_at = -math.inf
        for _ in range(LOOKS):
            self._changed.wait(BLOCKED_S / LOOKS)
            if responded.is_set() or self._is_stopped:
                return True
        return False
