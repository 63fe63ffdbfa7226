"""Labels threads and asyncio tasks, so that the cluster can support re-entrant locks and detect deadlocks.

The cluster calls such a label an agent. Two threads must never get the same label, or one would seem to wait for a lock
that it holds itself. So labels are never reused, unlike thread idents, and a forked child gets new ones.
"""

import asyncio
import os
import threading
import weakref
from itertools import count

_numbers = count(1)
_prefix = ""


def _new_prefix() -> None:
    global _prefix
    _prefix = os.urandom(6).hex()


_new_prefix()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_new_prefix)


class ThreadAgents:
    """Gives each thread that uses a client its own label."""

    def __init__(self) -> None:
        self._local = threading.local()

    def label(self) -> str:
        """Returns the label of the calling thread."""
        if not hasattr(self._local, "number"):
            self._local.number = next(_numbers)
        return f"{_prefix}/thread-{self._local.number}"


class TaskAgents:
    """Gives each asyncio task that uses a client its own label."""

    def __init__(self) -> None:
        self._numbers: weakref.WeakKeyDictionary[asyncio.Task[object], int] = weakref.WeakKeyDictionary()
        self._no_task = next(_numbers)

    def label(self) -> str:
        """Returns the label of the running task."""
        task = asyncio.current_task()
        if task is not None and task not in self._numbers:
            self._numbers[task] = next(_numbers)
        return f"{_prefix}/task-{self._no_task if task is None else self._numbers[task]}"
