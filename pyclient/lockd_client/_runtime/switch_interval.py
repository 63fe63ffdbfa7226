"""Lowers Python's switch interval while a lock is held, so that the poller gets the GIL in time to renew it.

A thread that wants the GIL demands it once it has waited for the switch interval, 5 ms by default, without being woken.
But it is woken whenever the GIL is released. A loop that makes a short system call every millisecond or two takes the
GIL back each time, before a thread on another core can start. That thread's wait begins again, and can last a minute.

The wait shrinks with the interval. So while a lock is held, the interval is just low enough for the poller to get one
turn in a small part of the TTL. The poller needs another turn after each system call, so it asks for the lowest
interval for as long as it has overdue work. Without a lock, it does so only to work off a backlog.

A low interval has the opposite effect if many threads wait for the GIL. Each of them wakes once per interval, and
together they leave no CPU time for the thread that has it. So the interval has a floor that grows with their number.
Such a crowd cannot starve the poller, because a release wakes only one of them. But a loop that follows it could. So
the floor lasts only while followers keep asking for the GIL, and notice at their next turn that the crowd has gone.
"""

import math
import os
import sys
from functools import partial
from types import ModuleType, SimpleNamespace

from lockd_client._runtime import gil_waiters, greenlets, process, timer_slack

DEFAULT_US = 5000
LEVELS_US = (11, 17, 27, 47, 97, 147, 197, 297, 491, 797, 1297, 1997, 2993, 4993)
"""The intervals that the client sets, in microseconds.

Nobody else would choose these numbers. So the client can tell its own interval from the program's, even after a library
has saved it, changed it and put it back. None is just below a round number, since Python truncates `30 * 1e-6` to 29.
"""
US_PER_SECOND_OF_TTL = 10
US_PER_WAITER = 50
FEW_THREADS = 4
"""A process with so few threads cannot form a crowd, so it gets the lowest interval even without a count."""
FOLLOWERS = 3
"""This many threads follow a crowd. One alone often gets no turn while the crowd ends, and is then starved."""
QUIET_TURNS = 10
"""A crowd is followed until this many counts in a row have missed it."""
CROWD = "crowd"
"""The key of the floor that the followers set."""


# A program can also hold locks through copies of the single-file client, which cannot import this package. None of them
# may restore the interval while another has a lock, so they all keep their state in this module, by process ID.
_SHARED = vars(sys.modules.setdefault("_lockd_switch_interval", ModuleType("_lockd_switch_interval")))


class SwitchInterval:
    """Sets the interval for the shortest TTL that any client has, unless the program has chosen its own.

    It takes no mutex, because a signal handler could interrupt the thread that held it, and wait for another thread.
    """

    def __init__(self) -> None:
        new_state = SimpleNamespace(ttls={}, floors={}, followers=set(), is_lowered=False)
        self._state = _SHARED.setdefault(f"process_{os.getpid()}", new_state)
        self.ttls: dict[object, float] = self._state.ttls  # by owner
        self._floors: dict[object, float] = self._state.floors  # in microseconds, by owner
        self._followers: set[object] = self._state.followers

        # A worker may never call the client, and so never notice the fork. This is done after the program's imports,
        # because `uwsgidecorators` discards any earlier hook.
        process.after_uwsgi_fork(restore)

    def set_ttl(self, owner: object, ttl: float) -> None:
        """Records the shortest TTL of an owner's locks. It is infinite without any, and 0 for the lowest interval."""
        if ttl == math.inf:
            self.ttls.pop(owner, None)
        else:
            self.ttls[owner] = ttl
        self._update()

    def hurry(self, owner: object, since: gil_waiters.Switches, *, is_own_thread: bool) -> None:
        """Lowers the interval as far as the number of waiters allows, until `relax()`. For a crowd, it raises it.

        If the calling thread is the client's own, this also sets its timer slack until the next count.
        """
        if not self._may_set():
            return
        waiters = gil_waiters.count_since(since)
        if waiters is not None and is_own_thread:
            timer_slack.set_reduced(waiters == 0)
        if self._is_crowd(self._floors.get(CROWD, 0)):
            return
        if waiters is None and greenlets.threads().active_count() > FEW_THREADS:
            return  # The caller has hardly waited, and the idle threads could form a crowd at any moment.

        floor_us = (waiters or 0) * US_PER_WAITER
        self.ttls.pop(owner, None)
        if self._is_crowd(floor_us):
            self._floors[CROWD] = floor_us
            self.relax(owner)
            self._add_follower()
        else:
            self._floors[owner] = floor_us
            self.set_ttl(owner, 0)

    def relax(self, owner: object) -> None:
        """Withdraws an owner's request for a lower interval."""
        self.ttls.pop(owner, None)
        self._floors.pop(owner, None)
        self._update()

    def _add_follower(self) -> None:
        if len(self._followers) < FOLLOWERS:
            follower = object()
            self._followers.add(follower)
            try:
                greenlets.start_thread(partial(self._follow_crowd, follower), "lockd-switch-interval")
            except RuntimeError:  # The process has reached its thread limit.
                self._remove_follower(follower)

    def _remove_follower(self, follower: object) -> None:
        self._followers.remove(follower)  # This comes first, so that no new floor is left without a follower.
        self.relax(CROWD)  # Any other follower sets it again.

    def _follow_crowd(self, follower: object) -> None:
        self._add_follower()
        quiet_turns = 0
        while quiet_turns < QUIET_TURNS:
            floor_us = max(0, gil_waiters.count_now() - len(self._followers)) * US_PER_WAITER
            self._floors[CROWD] = floor_us
            self._update()
            quiet_turns = 0 if self._is_crowd(floor_us) else quiet_turns + 1
        self._remove_follower(follower)

    def _is_crowd(self, floor_us: float) -> bool:
        """Returns whether a floor is above the interval that the locks ask for."""
        return floor_us > min(self.ttls.copy().values(), default=math.inf) * US_PER_SECOND_OF_TTL

    def _update(self) -> None:
        applied = None  # The work is repeated if another thread has changed a TTL or a floor meanwhile.
        while True:
            shortest = min(self.ttls.copy().values(), default=math.inf)
            limit_us = max([shortest * US_PER_SECOND_OF_TTL, *self._floors.copy().values()])
            if limit_us == applied:
                return
            self._apply(limit_us)
            applied = limit_us

    def _apply(self, limit_us: float) -> None:
        # `is_lowered` is set before the interval is lowered, and cleared after it is restored. So even if two threads
        # get here at once, they never leave it set beside the default, which would then count as the program's choice.
        if limit_us == math.inf:
            restore()
            self._state.is_lowered = False
            return
        level = max([level for level in LEVELS_US if level <= limit_us], default=LEVELS_US[0])
        if level != _present_us() and self._may_set():
            self._state.is_lowered = True
            sys.setswitchinterval(level * 1e-6)

    def _may_set(self) -> bool:
        """Returns whether the interval is the client's to set, and not the program's own."""
        present = _present_us()
        is_ours = present in LEVELS_US or (present == DEFAULT_US and not self._state.is_lowered)
        return is_ours and _threads_compete_for_gil()


def _present_us() -> int:
    return round(sys.getswitchinterval() * 1e6)


def _threads_compete_for_gil() -> bool:
    """Returns False in a free-threaded Python, and under gevent, which has its own use for the interval."""
    return getattr(sys, "_is_gil_enabled", lambda: True)() and not greenlets.is_gevent()


def restore() -> None:
    """Restores Python's default interval if the client has lowered it."""
    if _present_us() in LEVELS_US:
        sys.setswitchinterval(DEFAULT_US * 1e-6)


process.after_fork(restore)  # A child holds none of its parent's locks.
