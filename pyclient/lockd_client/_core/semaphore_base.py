"""Lets one semaphore object have several holds at once, for both the blocking and asyncio clients.

Each acquisition has an ordinary lock object of its own. Slots have numbers, so it matters which of them a caller means.
The end of a `with` block means the acquisition that began it, wherever it runs. Anything else means the latest
acquisition of the calling thread or task, or of the task that created it.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import count
from operator import methodcaller
from types import FrameType
from typing import Any, Generic, TypeVar

from lockd_client._compat import add_note
from lockd_client._core.hold_changes import ChangeableLockState
from lockd_client._core.lock_base import _Lock
from lockd_client._core.wanted import WantedMonitor
from lockd_client._runtime.agents import independent_label
from lockd_client.errors import InvalidArgument, LockdError, NotOwned
from lockd_client.values import Asked, State

L = TypeVar("L", bound=_Lock)

LANES = 64
"""One object has at most this many requests waiting in the cluster. Further callers wait in this process."""

_AMBIGUOUS = (
    "this semaphore object is held several times, and not by this thread or task, so it is unclear which slots are "
    "meant; give each job its own object, created with independent=True"
)


@dataclass(eq=False)
class Acquisition(Generic[L]):
    """One use of a semaphore object, from its request until its release."""

    lock: L
    block: object
    """Identifies the frame whose `with` block this is for. It is None after `acquire()`."""
    agent: str
    lane: int | None
    """The local queue to pass through first, or None for a caller that has slots already and might deadlock there."""
    has_shown_slots: bool = False


_inherited: ContextVar[tuple[weakref.ref[Acquisition[Any]], ...]] = ContextVar("lockd_acquisitions", default=())
"""The acquisitions of the calling thread or task, and of those whose context it has copied, oldest first."""


def block_of(frame: FrameType) -> object:
    """Identifies a running function call without keeping its variables alive."""
    return id(frame), frame.f_code


@contextmanager
def noting_release_failure(error: BaseException | None) -> Iterator[None]:
    """Turns a failed release into a note on `error`, if the caller's block has raised one."""
    try:
        yield
    except LockdError as failure:
        if error is None:
            raise
        add_note(error, f"releasing the lock also failed: {type(failure).__name__}: {failure}")


class _Semaphore(_Lock, Generic[L]):
    """A lock object that passes each call on to the lock object of the caller's acquisition."""

    def __init__(self, new_lock: Callable[[], L]) -> None:
        self._new_lock = new_lock
        self._first = first = new_lock()  # It is reused when it is free, so that a sole user keeps the same events.
        self._agent, self._recipe = first._agent, first._recipe
        self._registrations: list[Callable[[L], object]] = []
        self._is_dispatching = False
        self._arrivals = count()
        self._guards: dict[int, threading.RLock] = {}
        self._begin()

    @property
    def _guard(self) -> threading.RLock:
        """The lock that protects the acquisitions. Each process has its own, because an inherited one may be held."""
        return self._guards.setdefault(os.getpid(), threading.RLock())

    def _begin(self) -> None:
        self._busy: set[L] = set()
        self._held: dict[Acquisition[L], None] = {}
        self._process = os.getpid()

    def _start(self, block: object) -> Acquisition[L]:
        """Begins an acquisition. The caller must end it with `_finish()`, and call `_granted()` if it succeeds."""
        agent = self._agent()
        with self._guard:
            if self._process != os.getpid():
                self._begin()
            while (own := self._own()) and own.agent == agent and not own.lock._holding.is_taken:
                self._finish(own)  # The caller has released the object that `__enter__()` returned.
            is_nested = own is not None and own.agent == agent
            self._is_dispatching |= is_nested and block is None
            lock = self._first
            if lock in self._busy or lock.owned:
                lock = self._new_lock()
                for register in self._registrations:
                    register(lock)
            # A dispatcher leaves the release to others, so it cannot deadlock with the slots that it has taken.
            lock._agent = independent_label if self._is_dispatching and block is None else self._agent
            self._busy.add(lock)
            return Acquisition(lock, block, agent, None if is_nested else next(self._arrivals) % LANES)

    def _granted(self, acquisition: Acquisition[L]) -> None:
        with self._guard:
            self._held[acquisition] = None
        _inherited.set((*(each for each in _inherited.get() if each() is not None), weakref.ref(acquisition)))

    def _finish(self, acquisition: Acquisition[L]) -> None:
        with self._guard:
            self._held.pop(acquisition, None)
            self._busy.discard(acquisition.lock)

    def _take_for_release(self, block: object) -> Acquisition[L]:
        """Chooses the acquisition to release, which no other caller can choose afterwards."""
        with self._guard:
            in_block = (each for each in reversed(list(self._held)) if block is not None and each.block == block)
            chosen = next(in_block, None) or self._own() or self._left_to_others(is_block=block is not None)
            del self._held[chosen]
            return chosen

    def _left_to_others(self, *, is_block: bool) -> Acquisition[L]:
        """Returns the oldest acquisition that a caller without one of its own may release."""
        found = [each for each in list(self._held) if (each.block is not None) == is_block or len(self._held) == 1]
        if not found:
            raise NotOwned(self._first_name())
        if len(found) > 1 and any(each.has_shown_slots for each in found):
            raise InvalidArgument(_AMBIGUOUS)
        self._is_dispatching |= not is_block
        return found[0]

    def _own(self) -> Acquisition[L] | None:
        return next((each for reference in reversed(_inherited.get()) if (each := reference()) in self._held), None)

    def _candidates(self) -> list[Acquisition[L]]:
        """Returns the caller's acquisition, or else all of them."""
        own = self._own()
        return list(self._held) if own is None else [own]

    def _current(self) -> L:
        """Returns the lock object of the caller's acquisition, or else of the oldest one."""
        return next((each.lock for each in self._candidates()), self._first)

    def _exact(self, *, shows_slots: bool = False) -> L:
        """Returns the lock object of the caller's acquisition, or of the only one."""
        found = self._candidates()
        if len(found) > 1:
            raise InvalidArgument(_AMBIGUOUS)
        for each in found:
            each.has_shown_slots |= shows_slots
        return found[0].lock if found else self._first

    @property
    def _holding(self) -> ChangeableLockState:  # type: ignore[override]  # Nothing assigns it in this class.
        return self._current()._holding

    def _to_change(self) -> ChangeableLockState:
        return self._exact()._holding

    def _monitor(self) -> WantedMonitor:
        return self._current()._monitor()

    @property
    def token(self) -> int:
        return self._exact().token

    @property
    def slots(self) -> tuple[int, ...]:
        return self._exact(shows_slots=True).slots

    @property
    def held_slots(self) -> Mapping[str, tuple[int, ...]]:
        return self._exact(shows_slots=True).held_slots

    def check(self) -> None:
        self._for_each_candidate(_Lock.check)

    def progress(self) -> None:
        self._for_each_candidate(_Lock.progress)

    def _for_each_candidate(self, call: Callable[[L], None]) -> None:
        with self._guard:  # None of them is released meanwhile.
            for lock in [each.lock for each in self._candidates()] or [self._first]:
                call(lock)

    def on_lost(self, callback: Callable[[], object]) -> None:
        self._register(methodcaller("on_lost", callback))

    def on_state(self, callback: Callable[[State], object]) -> None:
        self._register(methodcaller("on_state", callback))

    def on_wanted(self, callback: Callable[[], object]) -> None:
        self._register(methodcaller("on_wanted", callback))

    def on_asked(self, callback: Callable[[Asked], object]) -> None:
        self._register(methodcaller("on_asked", callback))

    def _register(self, register: Callable[[L], object]) -> None:
        """Registers a callback with the lock objects of all current and future acquisitions."""
        with self._guard:
            self._registrations.append(register)
            for lock in {self._first, *self._busy}:
                register(lock)
