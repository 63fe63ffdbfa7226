"""A scripted client in a process of its own: `python -m tests.integration.contender ENDPOINTS`.

A test controls it through `Contender`. Times are readings of `time.monotonic()`, which all processes share.
"""

import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import asdict
from types import TracebackType
from typing import Any, Self

from lockd_client import DeadlockError, Lock, LockdClient, LockdError, Session
from tests.support import retry
from tests.support.json_process import JsonProcess, serve
from tests.support.tally import Grant, Tally

TTL_S = 30.0


# ---- inside the process


class _Process:
    def __init__(self, endpoints: Sequence[str]) -> None:
        self._client = LockdClient(endpoints=endpoints)
        self._tally = Tally()
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []
        self._tallies: list[Tally] = []
        self._held: Grant | None = None
        self._session: Session | None = None
        self._locks: list[Lock] = []

    def warm(self) -> str:
        """Connects to the cluster, so that the first real call is not slower than the others."""
        return self._client.status().role

    def attempt(self, name: str) -> dict[str, Any]:
        """Tries once to take a lock. The `token` in the result is 0 if the lock was held."""
        self._held = retry.try_lock(self._client, self._tally, name)
        return {"token": self._held.token if self._held else 0, "answered": time.monotonic()}

    def release(self) -> bool:
        assert self._held is not None
        return retry.unlock(self._client, self._tally, self._held)

    def tally(self) -> dict[str, Any]:
        return asdict(self._tally)

    def take_turns(self, wants: list[list[str | bool]], label: str, rounds: int) -> int:
        """Starts a thread that acquires and releases a set of locks `rounds` times, or until it is stopped if that is
        0.

        Each item of `wants` is a name and whether to share it. The owner of each request is "LABEL/ROUND".
        """
        tally = Tally()
        self._tallies.append(tally)
        thread = threading.Thread(target=self._take_turns, args=(tally, wants, label, rounds), daemon=True)
        self._threads.append(thread)
        thread.start()
        return len(self._threads)

    def finish(self) -> list[dict[str, Any]]:
        """Waits until every thread has finished its rounds, and returns their tallies."""
        for thread in self._threads:
            thread.join()
        return [asdict(tally) for tally in self._tallies]

    def hold(self, name: str) -> int:
        """Acquires a lock in the process's session, and returns the session's ID."""
        if self._session is None:
            self._session = self._client.open_session(TTL_S)
        lock = self._client.lock(name, session=self._session)
        assert lock.acquire()
        self._locks.append(lock)
        return self._session.id

    def want(self, name: str) -> dict[str, Any]:
        """Waits for a lock in the process's session. If that would deadlock, `token` is 0 and `cycle` says why."""
        lock = self._client.lock(name, session=self._session)
        try:
            lock.acquire()
        except DeadlockError as error:
            return {"token": 0, "cycle": [asdict(link) for link in error.cycle]}
        self._locks.append(lock)
        return {"token": lock.token, "cycle": []}

    def let_go(self) -> int:
        """Releases the locks that `hold` and `want` acquired, and returns their number."""
        locks, self._locks = self._locks, []
        for lock in locks:
            lock.release()
        return len(locks)

    def done(self) -> int:
        """Returns the number of grants that the threads have received so far."""
        return sum(len(tally.grants) for tally in self._tallies)

    def stop(self) -> list[dict[str, Any]]:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        return [asdict(tally) for tally in self._tallies]

    def _take_turns(self, tally: Tally, wants: list[list[str | bool]], label: str, rounds: int) -> None:
        names = [(str(name), bool(shared)) for name, shared in wants]
        turn = 0
        try:
            while turn < rounds or not (rounds or self._stop.is_set()):
                turn += 1
                asked = time.monotonic()
                with self._client.lock_all(names, TTL_S, owner=f"{label}/{turn}") as lock:
                    tally.calls += 1
                    grant = Grant(names[0][0], lock.token, time.monotonic(), asked=asked)
                    tally.grants.append(grant)
                    tally.longest_s = max(tally.longest_s, grant.answered - asked)
                    grant.released = time.monotonic()
        except LockdError as error:
            tally.failed.append(f"{label}/{turn}: {error!r}: {error}")


# ---- outside


class Contender(JsonProcess):
    def __init__(self, endpoints: Sequence[str]) -> None:
        super().__init__([sys.executable, "-m", "tests.integration.contender", ",".join(endpoints)])


class Contenders:
    """Runs several contenders, each with the endpoints in a different order, until the `with` block ends."""

    def __init__(self, count: int, endpoints: Sequence[str]) -> None:
        turned = [[*endpoints[n % len(endpoints) :], *endpoints[: n % len(endpoints)]] for n in range(count)]
        self.processes = [Contender(each) for each in turned]

    def __enter__(self) -> Self:
        for process in self.processes:
            process.ask("warm")
        for process in self.processes:
            process.answer()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for process in self.processes:
            process.close()

    def ask_all(self, do: str, **arguments: object) -> None:
        for process in self.processes:
            process.ask(do, **arguments)

    def answers(self) -> list[Any]:
        return [process.answer() for process in self.processes]


if __name__ == "__main__":
    serve(_Process(sys.argv[1].split(",")))
