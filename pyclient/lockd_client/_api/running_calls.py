"""Lets `close()` leave a client open until its decorated functions have returned."""

import os

from lockd_client._runtime.decorated import is_in_decorated_call
from lockd_client.errors import ClientClosed


class RunningCalls:
    """The calls of one client's decorated functions that have begun and not ended.

    It needs no mutex, so signal handlers can use it. A call is added before `_closing_pid` is read, and that is set
    before the calls are read, so one of the two sides always sees the other.
    """

    def __init__(self) -> None:
        self._processes: dict[object, int] = {}  # A forked child does not have the threads of its parent's calls.
        self._closing_pid = 0  # The client stays open in a forked child.

    def begin(self, call: object) -> None:
        """Adds a call, which must be passed to `end()` even if this raises ClientClosed."""
        self._processes[call] = pid = os.getpid()
        if self._closing_pid == pid and not is_in_decorated_call():
            raise ClientClosed

    def end(self, call: object) -> bool:
        """Removes a call, and returns whether the caller must now close the client."""
        self._processes.pop(call, None)
        return self._closing_pid == os.getpid() and not self._has_calls()

    def postpone_close(self) -> bool:
        """Refuses new calls, and returns whether a running one will close the client when it ends."""
        self._closing_pid = os.getpid()
        return self._has_calls()

    def _has_calls(self) -> bool:
        return os.getpid() in self._processes.copy().values()
