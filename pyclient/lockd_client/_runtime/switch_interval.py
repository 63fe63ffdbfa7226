"""Lowers Python's switch interval while a lock is held, so that the poller gets the GIL in time to renew it.

A thread that wants the GIL demands it once it has waited for the switch interval, 5 ms by default, without being woken.
But it is woken whenever the GIL is released. A loop that makes a short system call every millisecond or two takes the
GIL back each time, before a thread on another core can start. That thread's wait begins again, and can last a minute.

The wait shrinks with the interval, but threads that compete for the GIL get slower. So there are two levels. While a
lock is held, the interval is just low enough for the poller to get one turn in a small part of the TTL. The poller
needs another turn after each system call, so it asks for the lowest interval for as long as it has overdue work.
"""

import math
import os
import sys
from threading import RLock
from types import ModuleType, SimpleNamespace

from lockd_client._runtime import greenlets, process

DEFAULT_US = 5000
LEVELS_US = (11, 17, 29, 47, 97, 149, 197, 297)
"""The intervals that the client sets, in microseconds. The last one also serves longer TTLs, because of breaks.

Nobody else would choose these numbers. So the client can tell its own interval from the program's, even after a library
has saved it, changed it and put it back.
"""
US_PER_SECOND_OF_TTL = 10


# A program can also hold locks through copies of the single-file client, which cannot import this package. None of them
# may restore the interval while another has a lock, so they all keep their state in this module, by process ID.
_SHARED = vars(sys.modules.setdefault("_lockd_switch_interval", ModuleType("_lockd_switch_interval")))


class SwitchInterval:
    """Sets the interval for the shortest TTL that any client has, unless the program has chosen its own."""

    def __init__(self, mutex: RLock) -> None:
        self._state = _SHARED.setdefault(f"process_{os.getpid()}", SimpleNamespace(ttls={}, is_lowered=False))
        self.ttls: dict[object, float] = self._state.ttls  # by owner
        self._mutex = mutex

    def set_ttl(self, owner: object, ttl: float) -> None:
        """Records the shortest TTL of an owner's locks. It is infinite without any, and 0 for the lowest interval."""
        with self._mutex:
            self.ttls[owner] = ttl
            if ttl == math.inf:
                del self.ttls[owner]

            present = round(sys.getswitchinterval() * 1e6)
            is_ours = present in LEVELS_US or (present == DEFAULT_US and not self._state.is_lowered)
            limit = min(self.ttls.values(), default=math.inf) * US_PER_SECOND_OF_TTL
            if limit == math.inf:
                self._state.is_lowered = False
                restore()
            elif is_ours and _threads_compete_for_gil():
                level = max([level for level in LEVELS_US if level <= limit], default=LEVELS_US[0])
                self._state.is_lowered = True
                sys.setswitchinterval(level * 1e-6)


def _threads_compete_for_gil() -> bool:
    """Returns False in a free-threaded Python, and under gevent, which has its own use for the interval."""
    return getattr(sys, "_is_gil_enabled", lambda: True)() and not greenlets.is_gevent()


def restore() -> None:
    """Restores Python's default interval if the client has lowered it."""
    if round(sys.getswitchinterval() * 1e6) in LEVELS_US:
        sys.setswitchinterval(DEFAULT_US * 1e-6)


process.after_fork(restore)  # A child holds none of its parent's locks.
