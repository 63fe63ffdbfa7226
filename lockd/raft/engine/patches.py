"""Replaces the globals through which PySyncObj reaches its clock, random numbers, journal, poller and pickle.

Each replacement delegates to the engine that is running at the moment, so one process can hold many engines with their
own clocks. Outside an engine's context the library behaves as it did before. Importing this module applies the patches.
"""

import logging
import random
import socket
from _socket import inet_ntop
from typing import Any

import pysyncobj.syncobj as library

from lockd.clock import Clock
from lockd.raft.errors import Fatal
from lockd.raft.journal import Journal

logging.getLogger("pysyncobj").setLevel(logging.ERROR)
socket.inet_ntop = inet_ntop  # importing PySyncObj replaced it with a Windows-only function (fault 18)

_active: list[EngineContext] = []
_PATCHED = ("monotonicTime", "random", "createJournal", "createPoller", "PipeNotifier", "pickle")
_originals: dict[str, Any] = {name: getattr(library, name) for name in _PATCHED}


class EngineContext:
    """A context manager within which PySyncObj uses one engine's clock, random numbers and journal."""

    __slots__ = ("clock", "journal", "rng")

    def __init__(self, clock: Clock, rng: random.Random, journal: Journal) -> None:
        self.clock, self.rng, self.journal = clock, rng, journal

    def __enter__(self) -> None:
        _active.append(self)
        library.monotonicTime = self.clock.monotonic

    def __exit__(self, *_: object) -> None:
        _active.pop()
        library.monotonicTime = _active[-1].clock.monotonic if _active else _monotonic


class _RandomProxy:
    """Replaces the `random` module in PySyncObj with the active engine's random number generator."""

    def random(self) -> float:
        """Returns a random number. It is needed for every message from the leader, so it bypasses __getattr__()."""
        number: float = (_active[-1].rng if _active else _originals["random"]).random()
        return number

    def __getattr__(self, name: str) -> Any:
        return getattr(_active[-1].rng if _active else _originals["random"], name)


class _NoPickle:
    """Replaces `pickle` in PySyncObj, and stops the node if it is ever used (docs/internals/engine.md, fault 1)."""

    def __getattr__(self, name: str) -> Any:
        if _active:
            raise Fatal(f"PySyncObj tried to use pickle.{name}")
        return getattr(_originals["pickle"], name)


class _NullPoller:
    """Replaces PySyncObj's poller and notifier with no-ops, because the replica drives the engine itself."""

    def poll(self, timeout: float) -> None:
        pass

    def notify(self) -> None:
        pass


def _monotonic() -> float:  # used while no engine is active
    return float(_originals["monotonicTime"]())


library.monotonicTime = _monotonic
library.random = _RandomProxy()
library.createJournal = lambda file: _active[-1].journal if _active else _originals["createJournal"](file)
library.createPoller = lambda kind: _NullPoller() if _active else _originals["createPoller"](kind)
library.PipeNotifier = lambda poller: _NullPoller() if _active else _originals["PipeNotifier"](poller)
library.pickle = _NoPickle()
