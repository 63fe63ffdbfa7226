"""Provides a consistent view of the history, including unwritten records, that any thread may read."""

from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property
from heapq import merge
from operator import itemgetter
from typing import Self

from lockd.history.recorder import History
from lockd.history.records import decode_number, number_key


class HistoryView:
    """A view of the history at one moment. Use it as a context manager, which releases the store's view.

    Create it with open_view(), because the constructor blocks while the store reopens.
    """

    def __init__(self, history: History) -> None:
        self.head = history.head
        self._history = history
        self._view = history.store.view()
        self._pruned_numbers: set[bytes] = set()
        history.pruned_numbers[self] = self._pruned_numbers
        self._unwritten = history.unwritten
        self.summary = history.summary.copy()
        self.last_unseen_token, self.waited_since = history.last_unseen_token, dict(history.waited_since)

    @cached_property
    def _unwritten_keys(self) -> list[bytes]:
        """The sorted keys of the unwritten records. There may be thousands."""
        return sorted(self._unwritten)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the records whose keys have this prefix, in key order from `start`."""
        keys = self._unwritten_keys
        first = bisect_left(keys, max(prefix, start))
        end = bisect_left(keys, True, first, key=lambda key: not key.startswith(prefix))
        changed = [(key, self._unwritten[key]) for key in keys[first:end]]
        stored = self._view.scan(prefix, start)
        return _overlay(changed, stored) if changed else stored

    def get(self, key: bytes) -> bytes | None:
        """Returns a record that is expected to exist. Use find() for others, because a miss can be slow."""
        return self._unwritten[key] if key in self._unwritten else self._view.get(key)

    def find(self, key: bytes) -> bytes | None:
        """Returns a record, or None. It asks the current store first, and so is fast if the record is missing.

        A record that has been deleted since the view was made thus counts as missing, except in WAITS and REFUSED.
        """
        # The store is asked before the set, because a key joins the set before it leaves the store.
        may_exist = key in self._unwritten or self._history.store.get(key) is not None or key in self._pruned_numbers
        return self.get(key) if may_exist else None

    def number(self, table: bytes, token: int, default: int = 0) -> int:
        """Returns the number that WAITS or REFUSED has for a fencing token."""
        data = self.find(number_key(table, token))
        return decode_number(data) if data else default

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        del self._history.pruned_numbers[self]
        self._view.close()


async def open_view(history: History) -> HistoryView:
    """Waits for any long write to end, and returns a view of the history as it is then."""
    while not history.write_done.is_set():  # The next write may begin before this task runs again.
        await history.write_done.wait()
    return HistoryView(history)


def _overlay(
    changed: list[tuple[bytes, bytes | None]], stored: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    last = b""
    for key, data in merge(changed, stored, key=itemgetter(0)):
        if key != last and data is not None:
            yield key, data
        last = key
