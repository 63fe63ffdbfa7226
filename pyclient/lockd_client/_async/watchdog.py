"""Notices when an event loop is blocked or stopped while a client holds a lock, or has a release to send.

Such a client can neither renew the lock nor hear that it is being broken. All clients of one loop share a thread, which
runs only while they have leases.
"""

import asyncio
import logging
import math
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic

from lockd_client._engine.engine import Engine
from lockd_client._rpc.methods import RENEWALS
from lockd_client._runtime import process
from lockd_client.clock import now

BLOCKED_S = 0.25
"""A loop counts as blocked if it does not run a callback within this time."""
RESPONSE_CHECKS = 5
"""The watchdog checks for the response this many times within BLOCKED_S."""
LOOP_WAIT_SHARE = 1 / 8
"""A client waits for a blocked loop for this share of the time that is left on its shortest lease."""
LOOP_WAIT_MAX_S = 5.0
RELEASE_DELAY_MAX_S = 1.0
"""A client waits for a blocked loop for at most this long if it has a release to send."""
BREAK_DELAY_MAX_S = 1.0
"""A client that holds a lock waits this long for a blocked loop even if no renewal is due, because of breaks."""
MOVE_BATCH_SIZE = 8
"""Only this many clients move to threads for that reason every BLOCKED_S, so that a pause does not start thousands."""
SLEEP_MAX_S = 1.0
"""The longest sleep while leases are held. Timers stop while the machine is suspended, but leases do not."""

_log = logging.getLogger("lockd_client")


class Watch:
    """Calls `on_blocked` once if `loop` does not respond while this engine has leases.

    Create it in the loop's thread. `mutex` protects the engine, and the caller of `stop()` must hold it.
    """

    def __init__(
        self, engine: Engine, mutex: threading.RLock, loop: asyncio.AbstractEventLoop, on_blocked: Callable[[], object]
    ) -> None:
        self._engine = engine
        self._mutex = mutex
        self._on_blocked = on_blocked
        self._is_stopped = False
        self.watchdog = _WATCHDOGS.get(loop) or _WATCHDOGS.setdefault(loop, Watchdog(loop))
        self.watchdog.add(self)

    def stop(self) -> None:
        self._is_stopped = True
        self.watchdog.remove(self)

    @property
    def has_leases(self) -> bool:
        return not self._is_stopped and bool(self._engine.leases)

    def due(self) -> float:
        """Returns when the engine next needs its loop for a lease, or minus infinity during a renewal."""
        with self._try_mutex() as is_locked:
            if not is_locked:
                return now() + BLOCKED_S
            if self._is_stopped:
                return math.inf
            if any(operation.call.method in RENEWALS for operation in self._engine.unfinished):
                return -math.inf
            oldest_release = next(iter(self._engine.releases), None)
            return min(self._engine.leases.next_due(), oldest_release.began + BLOCKED_S if oldest_release else math.inf)

    def report_blocked(self, seconds: float, *, may_miss_break: bool) -> None:
        """Calls `on_blocked` if a renewal or release cannot wait, or with `may_miss_break`, if there is a lease."""
        try:
            with self._try_mutex() as is_locked:
                if is_locked and ((may_miss_break and self.has_leases) or self._is_call_late(seconds)):
                    self.stop()
                    self._on_blocked()
        except RuntimeError:  # No thread can be started. The engine is unlocked first, because a handler may block.
            _log.exception("The event loop is blocked, and renewals could not move to a background thread")

    def _is_call_late(self, blocked_for: float) -> bool:
        time = now()
        if self.due() > time:
            return False
        longest = RELEASE_DELAY_MAX_S if self._engine.releases else LOOP_WAIT_MAX_S
        return blocked_for >= min(longest, LOOP_WAIT_SHARE * (self._engine.leases.first_deadline() - time))

    @contextmanager
    def _try_mutex(self) -> Iterator[bool]:
        """Yields whether the engine could be locked. One that stays locked must not hold up the other clients."""
        is_locked = self._mutex.acquire(timeout=BLOCKED_S / RESPONSE_CHECKS)
        try:
            yield is_locked
        finally:
            if is_locked:
                self._mutex.release()


class Watchdog:
    """Watches one event loop for all its clients. It checks the loop at each renewal, and every SLEEP_MAX_S."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.wakes_at = math.inf
        """Call `wake()` if a lease is due before this time."""
        self._loop = loop
        self._watches: weakref.WeakSet[Watch] = weakref.WeakSet()
        self._changed = threading.Condition()  # The thread never locks an engine while it holds this.
        self._is_running = False
        self._was_active = False

    def note_activity(self) -> None:
        """Records that the loop has run a client's I/O or timer.

        A loop with thousands of clients may need seconds for one iteration. That loop is busy rather than blocked, and
        moving its clients to threads would make matters worse.
        """
        self._was_active = True

    def add(self, watch: Watch) -> None:
        with self._changed:
            self._watches.add(watch)

    def remove(self, watch: Watch) -> None:
        with self._changed:
            self._watches.discard(watch)
            if not self._watches:
                self._changed.notify()

    def wake(self, due: float) -> None:
        """Makes sure that the thread looks at the clients by the time `due`."""
        with self._changed:
            if not self._is_running:
                try:
                    threading.Thread(target=self._run, name="lockd-watchdog", daemon=True).start()
                except RuntimeError:  # The process has reached its thread limit. The loop still renews the leases.
                    return
                self._is_running = True
            self.wakes_at = min(self.wakes_at, due)
            self._changed.notify()

    def _run(self) -> None:
        try:
            self._watch()
        except BaseException:
            with self._changed:  # The next call of wake() starts another thread.
                self._is_running, self.wakes_at = False, math.inf
            raise

    def _watch(self) -> None:
        was_idle = False
        checked = monotonic()
        while True:
            with self._changed:
                self.wakes_at = math.inf
            due = self._next_due()
            has_leases = self._has_leases()
            if due <= now() or (has_leases and monotonic() >= checked + SLEEP_MAX_S):
                self._check_loop()
                checked = monotonic()
                continue
            with self._changed:
                due = min(due, self.wakes_at)  # A lease may have been added meanwhile.
                # The thread sleeps once more before it ends, so that a busy client does not start one for each lock.
                is_idle = due == math.inf and not has_leases
                if not self._watches or (was_idle and is_idle):
                    self._is_running, self.wakes_at = False, math.inf
                    return
                was_idle, time = is_idle, now()
                self.wakes_at = min(due, time + SLEEP_MAX_S)
                self._changed.wait(self.wakes_at - time)

    def _all_watches(self) -> list[Watch]:
        with self._changed:
            return list(self._watches)

    def _has_leases(self) -> bool:
        return any(watch.has_leases for watch in self._all_watches())

    def _next_due(self) -> float:
        """Returns when a client next needs the loop, or any time in the past if one needs it now."""
        time, first = now(), math.inf
        for watch in self._all_watches():
            first = min(first, watch.due())
            if first <= time:
                break
        return first

    def _check_loop(self) -> None:
        """Waits until the loop responds or no client needs it, and meanwhile tells the clients that it is blocked."""
        self.wakes_at = -math.inf
        self._was_active, began = False, now()
        break_check_at = monotonic() + BREAK_DELAY_MAX_S
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self.note_activity)
        while not self._responds():
            watches = self._all_watches()
            holders = (
                [watch for watch in watches if watch.has_leases][:MOVE_BATCH_SIZE]
                if monotonic() >= break_check_at
                else []
            )
            for watch in watches:
                if not self._was_active:
                    watch.report_blocked(now() - began, may_miss_break=watch in holders)
            if self._next_due() > now() and not self._has_leases():
                return

    def _responds(self) -> bool:
        """Waits for BLOCKED_S in several steps, so that a pause of the whole process is not blamed on the loop."""
        for _ in range(RESPONSE_CHECKS):
            with self._changed:
                self._changed.wait_for(lambda: not self._watches, BLOCKED_S / RESPONSE_CHECKS)
            if self._was_active:
                return True
        return False


_WATCHDOGS: weakref.WeakValueDictionary[asyncio.AbstractEventLoop, Watchdog] = weakref.WeakValueDictionary()

process.after_fork(_WATCHDOGS.clear)  # A child has none of the parent's threads.
