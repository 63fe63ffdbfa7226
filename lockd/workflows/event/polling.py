"""Reads the states of the eHive jobs that one process follows, with one connection and one thread for each pipeline."""

import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from itertools import islice
from typing import Final

from lockd.workflows.databases import Address
from lockd.workflows.event import ehive
from lockd.workflows.steps import Run, TryAgain

BATCH: Final = 100  # jobs that are read in one transaction
REST_S: Final = 0.5  # the shortest time between two transactions, in which further requests accumulate
REST_FACTOR: Final = 12  # after a transaction, a poller rests this many times as long as it has used the CPU
REST_MAX_S: Final = 30.0
HALT_CHECK_S: Final = 3.0


class Poller:
    """Combines the requests of many jobs' threads for the state of their jobs in one pipeline. It is thread-safe."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._mutex = threading.Lock()
        self._pending: dict[int, Future[ehive.JobState | None]] = {}
        self._is_running = False

    def read(self, run: Run, id: int, origin: ehive.Origin) -> ehive.JobState:
        """Returns the state that a job has after this call has begun. Raises like ehive.read_state(), or Stopped."""
        with self._mutex:
            if not self._is_running:
                threading.Thread(target=self._run, name="ehive-poller", daemon=True).start()
                self._is_running = True
            answer = self._pending.setdefault(id, Future())
        while not answer.done():
            with suppress(TimeoutError):
                answer.exception(HALT_CHECK_S)
            if run.is_halted():
                run.check()
        if isinstance(error := answer.exception(), TryAgain):
            raise TryAgain(str(error))
        if error:  # It may be due to another job of the batch.
            return ehive.read_state(self.address, id, origin)
        return ehive.own_state(answer.result(), self.address, id, origin)

    def _run(self) -> None:
        while batch := self._next_batch():
            began = time.thread_time()
            try:
                found = ehive.read_states(self.address, batch)
            except Exception as error:  # noqa: BLE001 - the jobs' own threads raise it
                for answer in batch.values():
                    answer.set_exception(error)
            else:
                for id, answer in batch.items():
                    answer.set_result(found.get(id))
            time.sleep(min(max(REST_S, REST_FACTOR * (time.thread_time() - began)), REST_MAX_S))

    def _next_batch(self) -> dict[int, Future[ehive.JobState | None]]:
        with self._mutex:
            batch = {id: self._pending.pop(id) for id in list(islice(self._pending, BATCH))}
            self._is_running = bool(batch)
            return batch
