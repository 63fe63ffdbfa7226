"""Chooses the backend for this process, which is the first one in the configuration that responds."""

import atexit
import logging
import threading
from dataclasses import dataclass
from typing import Any

from lockd_client._runtime import process
from lockd_client._runtime.signals import defer_signals
from lockd_client.distributed_lock.config import Entry, entries_of, read_config
from lockd_client.distributed_lock.servers import Refused, Server, Unreachable
from lockd_client.errors import LockdError, Unavailable

_LOG = logging.getLogger("lockd_client.distributed_lock")
_FALLBACK = (
    "using %s for locks, which does not exclude processes that reach an earlier entry. List only one server to prevent "
    "this. Skipped %s"
)


class NoLockingServer(Unavailable):
    """No server in the locking configuration is reachable, and nothing was locked. Start one of them, or correct the
    configuration.
    """

    default_reason = "NO_LOCKING_SERVER"


@dataclass(frozen=True)
class Chosen:
    entry: dict[str, Any]
    server: Server


class Choice:
    """Chooses a backend on first use and caches it. It is thread-safe. A forked child connects to it again.

    Ctrl-C is deferred while it chooses, which can take a few seconds.
    """

    def __init__(self) -> None:
        self._updated: list[Entry] | None = None
        self._opened: list[Chosen] = []
        self._inherited: list[Chosen] = []  # the parent's clients, kept so that a child does not close them
        self._parents_entry: dict[str, Any] | None = None
        self._reset()

    def _reset(self) -> None:
        self._choosing = threading.Lock()
        self._chosen: Chosen | None = None

    def after_fork(self) -> None:
        for chosen in self._opened:
            atexit.unregister(chosen.server.close)
        if self._chosen is not None:
            self._parents_entry = self._chosen.entry
        self._inherited += self._opened
        self._opened = []
        self._reset()

    def get(self) -> Chosen:
        """Returns the backend, choosing it if necessary. After BadLockingConfig or NoLockingServer, the next call
        retries.
        """
        process.notice_fork()
        with defer_signals, self._choosing:
            if self._chosen is None:
                entries = read_config() if self._updated is None else self._updated
                same = [entry for entry in entries if entry.given == self._parents_entry]
                self._chosen = first_reachable(same or entries)
                self._opened.append(self._chosen)
                atexit.register(self._chosen.server.close)
            return self._chosen

    def update(self, given: object) -> None:
        """Replaces the configuration, or raises BadLockingConfig and changes nothing."""
        entries = entries_of(given, "the list given to update_config")
        with defer_signals, self._choosing:
            self._updated, self._chosen, self._parents_entry = entries, None, None

    def forget(self) -> None:
        """Closes all backends, and discards the choice and any updated configuration."""
        with defer_signals, self._choosing:
            opened, self._opened = self._opened, []
            self._updated, self._chosen, self._parents_entry = None, None, None
        for chosen in opened:
            atexit.unregister(chosen.server.close)
            chosen.server.close()


def first_reachable(entries: list[Entry]) -> Chosen:
    """Connects to the first entry whose server responds, or raises NoLockingServer if none does.

    An entry that is invalid, or whose server rejects this client, raises BadLockingConfig instead of being skipped.
    """
    refusals: list[str] = []
    for entry in entries:
        try:
            server = entry.kind.open(entry.config)
        except Unreachable as error:
            refusals.append(f"{entry.place}: {str(error).rstrip('.')}")
        except Refused as error:
            raise entry.bad(f"the server is running but rejects this client: {error}") from error
        except (TypeError, ValueError) as error:
            raise entry.bad(error.last_error if isinstance(error, LockdError) else str(error)) from error
        else:
            if refusals:
                _LOG.warning(_FALLBACK, entry.place, "; ".join(refusals))
            else:
                _LOG.info("using %s for locks", entry.place)
            return Chosen(entry.given, server)
    raise NoLockingServer("; ".join(refusals))


CHOICE = Choice()

process.after_fork(CHOICE.after_fork)
