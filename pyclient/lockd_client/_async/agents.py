"""Labels asyncio tasks. `_runtime/agents.py` says what the labels are for."""

import asyncio
import weakref
from collections.abc import Callable

from lockd_client._runtime import agents


class TaskAgents:
    """Gives each asyncio task that uses a client its own label."""

    def __init__(self) -> None:
        self._numbers: weakref.WeakKeyDictionary[asyncio.Task[object], int] = weakref.WeakKeyDictionary()
        self._no_task = next(agents.numbers)

    def lifetime(self) -> Callable[[], bool]:
        """Returns a function with which any thread can tell whether the calling task is still running."""
        current = asyncio.current_task() if asyncio._get_running_loop() else None
        if current is None:
            return lambda: True
        reference = weakref.ref(current)
        return lambda: (task := reference()) is not None and not task.done()

    def label(self) -> str:
        """Returns the label of the running task."""
        if asyncio._get_running_loop() is None:  # The caller is a worker thread, which holds nothing itself.
            return agents.independent_label()
        task = asyncio.current_task()
        if task is not None and task not in self._numbers:
            self._numbers[task] = next(agents.numbers)
        return f"{agents.process_label()}/task-{self._no_task if task is None else self._numbers[task]}"
