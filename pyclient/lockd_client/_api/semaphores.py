"""Defines the semaphore object of the blocking client."""

import threading
from collections.abc import Callable
from contextlib import ExitStack
from datetime import timedelta
from functools import partial

from lockd_client._arguments import acquire_timeout
from lockd_client._django.connections import is_in_transaction
from lockd_client._django.waits import acquire_in_transaction
from lockd_client._holds.blocks import Block, PairedExit, claim_block
from lockd_client._holds.lock_base import noting_failure
from lockd_client._holds.lock_timeout import lock_timeout
from lockd_client._holds.semaphore_base import Acquisition, _Semaphore
from lockd_client._runtime.signals import defer_signals
from lockd_client._sync.fifo_mutex import FifoMutex
from lockd_client.clock import now
from lockd_client.locks import Lock, _Event


class Semaphore(_Semaphore[Lock], Lock):
    """A lock object for slots, which as many threads can hold at once as the slots allow."""

    def __init__(self, new_lock: Callable[[], Lock], caller: Callable[[], str]) -> None:
        self._lost = _Event()
        super().__init__(new_lock, caller, self._lost)
        self._transport, self.in_session = self._first._transport, self._first.in_session
        self._lanes: dict[int, FifoMutex] = {}

    @property
    def lost(self) -> threading.Event:  # type: ignore[override]  # Nothing assigns it in this class.
        own = self._own()
        return self._lost if own is None else own.lock.lost

    def acquire(self, blocking: bool = True, timeout: float | timedelta = -1) -> bool:
        return self._take(acquire_timeout(blocking, timeout), None) is not None

    def release(self, *, succeeded: bool = False, wait: bool | None = None) -> None:
        self._give_back(None, None, self._first._holding.waits_for_release(wait))

    def __enter__(self) -> Lock:  # type: ignore[override]  # Each block gets the object of its own acquisition.
        lock = self._take(self._first._wait, claim_block() or self._caller())
        if lock is None:
            raise lock_timeout(self.names, None, "other threads are waiting for this semaphore")
        return lock

    @PairedExit
    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object, *, block: Block | None) -> None:
        with defer_signals:
            self._give_back(block or self._caller(), error)

    def _take(self, wait: float, block: Block | str | None) -> Lock | None:
        acquisition = None
        before: list[tuple[int, int]] = []
        try:
            with defer_signals:
                acquisition = self._start(self._caller(), block)
                if self._acquire_slots(acquisition, wait, before):
                    self._granted(acquisition)
                    return acquisition.lock
                self._finish(acquisition)
                acquisition = None
                return None
        except BaseException:
            if acquisition is not None:
                with defer_signals:
                    acquisition.lock._roll_back(before)
                    self._finish(acquisition)
            raise

    def _acquire_slots(self, acquisition: Acquisition[Lock], wait: float, before: list[tuple[int, int]]) -> bool:
        if not is_in_transaction():
            return self._acquire_in_lane(acquisition, wait, before)
        acquire = partial(self._acquire_in_lane, acquisition, before=before)
        argument = "timeout" if acquisition.block is None else "wait"
        return acquire_in_transaction(acquire, wait, acquisition.lock._first_name(), argument)

    def _acquire_in_lane(self, acquisition: Acquisition[Lock], wait: float, before: list[tuple[int, int]]) -> bool:
        lane, end = FifoMutex(), now() + wait
        if wait and acquisition.lane is not None:
            lane = self._lanes.setdefault(acquisition.lane, lane)
        if not lane.acquire(str(id(acquisition)), wait):
            return False
        try:
            return acquisition.lock._acquire(max(0.0, end - now()), before, must_succeed=acquisition.block is not None)
        finally:
            lane.release()

    def _give_back(self, block: Block | str | None, error: BaseException | None, wait: bool | None = None) -> None:
        with defer_signals, noting_failure(error), ExitStack() as releases:
            for acquisition in self._take_for_release(self._caller(), block):
                releases.callback(self._finish, acquisition)
                releases.callback(acquisition.lock.release, wait=wait)
