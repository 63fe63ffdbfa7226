"""Signals the command of `lockd run` when someone else wants its lock, for --when-wanted and --when-asked."""

import signal
from collections.abc import Callable
from typing import TYPE_CHECKING

from lockd.run.descriptions import describe_asker

if TYPE_CHECKING:
    from lockd_client import Lock


class Notices:
    """Tracks the signals that the command should get because its lock is wanted. Each is sent at most once."""

    def __init__(self, lock: Lock, when_wanted: signal.Signals | None, when_asked: signal.Signals | None) -> None:
        self._lock = lock
        self._when_wanted, self._when_asked = when_wanted, when_asked
        self._is_wanted = False

    def listen(self, wake: Callable[[], None]) -> None:
        """Starts to watch the lock, if any signal was requested. `wake` is called when `due()` may return a signal."""

        def on_wanted() -> None:
            self._is_wanted = True
            wake()

        if self._when_wanted:
            self._lock.on_wanted(on_wanted)
        if self._when_asked:
            self._lock.on_asked(lambda _asked: wake())

    def due(self) -> dict[signal.Signals, str]:
        """Returns the signals to send now, each with the reason, and forgets them."""
        found: dict[signal.Signals, str] = {}
        asked = self._lock.asked if self._when_asked or self._is_wanted else None
        why = f"was asked for by {describe_asker(asked)}" if asked else "is wanted by a waiter"
        if self._when_wanted and (self._is_wanted or asked):
            found[self._when_wanted], self._when_wanted = why, None
        if self._when_asked and asked:
            found[self._when_asked], self._when_asked = why, None
        return found
