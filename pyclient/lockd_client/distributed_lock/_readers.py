"""Tracks which thread took each read lock, for programs whose threads keep their locks in one variable.

ISF does that, because its read locks on Redis are exclusive. With shared ones, a second reader replaces the first one's
object, and both then call `release()` on the second.
"""

import threading
import weakref
from typing import Any, NamedTuple

from lockd_client._runtime import process
from lockd_client.distributed_lock.servers import Hold


class Reader(NamedTuple):
    """A thread's hold of a read lock."""

    name: str
    thread: threading.Thread
    hold: Hold
    lock: weakref.ref[Any]


readers: dict[Hold, Reader] = {}
process.after_fork(readers.clear)

_overwritten: set[str] = set()
"""The paths on which a held read lock has been dropped. They are remembered, because an object that was replaced lives
on for as long as another thread is calling its `release()`.
"""


def displaced_reader(name: str) -> Reader | None:
    """Returns the calling thread's latest read lock on a path, but only if the program overwrites its locks there."""
    process.notice_fork()
    on_path = [reader for reader in readers.copy().values() if reader.name == name]
    if any(reader.lock() is None for reader in on_path):
        _overwritten.add(name)
    own = [reader for reader in on_path if reader.thread is threading.current_thread()]
    return own[-1] if own and name in _overwritten else None
