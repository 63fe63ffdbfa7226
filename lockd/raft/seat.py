"""Whose clock, dice and journal PySyncObj uses at the moment.

The library takes these, and its poller, from names in its module. They are replaced by stand-ins that ask whose turn it
is, so that many engines with clocks of their own can live in one process. With nobody seated the library is as it was.
"""

import random
from typing import Any

import pysyncobj.syncobj as library

from lockd.clock import Clock

from .errors import Fatal
from .journal import Journal

_seated: list["Seat"] = []
_PATCHED = ("monotonicTime", "random", "createJournal", "createPoller", "PipeNotifier", "pickle")
_plain: dict[str, Any] = {name: getattr(library, name) for name in _PATCHED}


class Seat:
    """A context in which the library works for one engine."""

    __slots__ = ("clock", "journal", "rng")

    def __init__(self, clock: Clock, rng: random.Random, journal: Journal) -> None:
        self.clock, self.rng, self.journal = clock, rng, journal

    def __enter__(self) -> None:
        _seated.append(self)
        library.monotonicTime = self.clock.monotonic

    def __exit__(self, *_: object) -> None:
        _seated.pop()
        library.monotonicTime = _seated[-1].clock.monotonic if _seated else _monotonic


class _Dice:
    def __getattr__(self, name: str) -> Any:
        return getattr(_seated[-1].rng if _seated else _plain["random"], name)


class _NoPickle:
    """Fault 1: nothing of ours is ever pickled, so a call is a fault."""

    def __getattr__(self, name: str) -> Any:
        if _seated:
            raise Fatal(f"PySyncObj reached for pickle.{name}")
        return getattr(_plain["pickle"], name)


class _Silent:
    """Stands in for the poller and its notifier: the replica knows what happens, nothing is polled."""

    def poll(self, timeout: float) -> None:
        pass

    def notify(self) -> None:
        pass


def _monotonic() -> float:  # while no engine is seated
    return float(_plain["monotonicTime"]())


def _journal(file: str | None) -> Any:
    return _seated[-1].journal if _seated else _plain["createJournal"](file)


def _poller(kind: str) -> Any:
    return _Silent() if _seated else _plain["createPoller"](kind)


def _notifier(poller: Any) -> Any:
    return _Silent() if _seated else _plain["PipeNotifier"](poller)


library.monotonicTime = _monotonic
library.random = _Dice()
library.createJournal = _journal
library.createPoller = _poller
library.PipeNotifier = _notifier
library.pickle = _NoPickle()
