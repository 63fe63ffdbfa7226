"""Defines how middleware stores the highest token (the mark) of each lock, and provides an in-memory store."""

import threading
from typing import Protocol

from lockd_client.fence.errors import TooManyNames
from lockd_client.fence.values import check_not_stale, checked_token, mark_key

NAMES_MAX = 100_000


class Marks(Protocol):
    """A store of the highest exclusive fencing token of each lock. It must be thread-safe, and may block.

    MemoryMarks, `file.FileMarks` and `sql.SqlMarks` implement it, and also SlotMarks.
    """

    def check(self, name: str, token: int, *, shared: bool = False) -> None:
        """Raise StaleToken if the token is below the lock's mark.

        Otherwise an exclusive token atomically becomes the new mark. A shared token changes nothing.
        """


class SlotMarks(Marks, Protocol):
    """A store that also keeps a mark for each slot of a semaphore. Middleware with `slots=True` requires one."""

    def check(self, name: str, token: int, *, shared: bool = False, slot: int | None = None) -> None:
        """Do what `Marks.check()` does, with the mark of `slot` if one is given.

        The token of a slot must not be below the mark of the name either, but does not change it. A token without a
        slot must not be below the mark of any slot.
        """


class MemoryMarks:
    """Stores marks in memory, for a service with a single process. It is thread-safe, and a restart clears it."""

    def __init__(self, names_max: int = NAMES_MAX) -> None:
        """Track up to `names_max` locks or slots. None is ever evicted, because that would admit a stale token."""
        self._names_max = names_max
        self._highest: dict[str, int] = {}
        self._highest_of_slots: dict[str, int] = {}
        self._mutex = threading.Lock()

    def check(self, name: str, token: int, *, shared: bool = False, slot: int | None = None) -> None:
        """Raise StaleToken if the token is below the lock's mark, or TooManyNames if there is no room for a
        new lock.
        """
        key = mark_key(name, slot)
        checked_token(token)
        with self._mutex:
            others = self._highest_of_slots if slot is None else self._highest
            check_not_stale(max(others.get(name, 0), self._highest.get(key, 0)), name, token, slot)
            if shared:
                return
            if key not in self._highest and len(self._highest) >= self._names_max:
                raise TooManyNames(f"names_max is {self._names_max}")
            self._highest[key] = token
            if slot is not None:
                self._highest_of_slots[name] = max(token, self._highest_of_slots.get(name, 0))
