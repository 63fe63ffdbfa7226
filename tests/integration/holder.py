"""Holds locks in a separate process, and records when it learns of their loss: `python -m tests.integration.holder`.

Each lock has its own client, and a thread that keeps polling `lock.owned`. A test controls the process through
`Holders`. Times are readings of `time.monotonic()`, which all processes share.
"""

import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from lockd_client import LockdClient, LockLost
from tests.support.eventually import sleep_in_real_time
from tests.support.json_process import JsonProcess, serve

POLL_S = 0.002


@dataclass
class Loss:
    """Records when a holder learned that it had lost its lock.

    `owned` is the start of the last poll that returned true, `not_owned` is the end of the first that returned false,
    and `notified` is when the `on_lost` callback ran.
    """

    name: str
    owned: float = 0.0
    not_owned: float = 0.0
    notified: float = 0.0


class _Holder:
    def __init__(self, endpoint: str, name: str, ttl: float) -> None:
        self.loss = Loss(name)
        self._client = LockdClient(endpoints=[endpoint])
        self._lock = self._client.lock(name, ttl=ttl, owner="holder")
        self._lock.on_lost(self._on_lost)
        self._notified = threading.Event()
        self._thread = threading.Thread(target=self._poll, daemon=True)

    def take(self) -> None:
        self._lock.acquire()
        self._thread.start()

    def report(self) -> Loss:
        """Waits until the lock is lost, and returns the record of the loss."""
        self._thread.join()
        self._notified.wait()
        try:
            self._lock.release()
            raise AssertionError("a lost lock was released")
        except LockLost:
            self._client.close()
        return self.loss

    def _on_lost(self) -> None:
        self.loss.notified = time.monotonic()
        self._notified.set()

    def _poll(self) -> None:
        between = threading.Event()
        while True:
            began = time.monotonic()
            if not self._lock.owned:
                self.loss.not_owned = time.monotonic()
                return
            self.loss.owned = began
            between.wait(POLL_S)


class _Process:
    def __init__(self) -> None:
        self._holders: list[_Holder] = []

    def run(self, command: list[str]) -> None:
        subprocess.run(command, check=True)

    def take(self, endpoint: str, names: list[str], ttl: float) -> None:
        self._holders = [_Holder(endpoint, name, ttl) for name in names]
        for holder in self._holders:  # The delays spread their renewals over time.
            sleep_in_real_time(random.uniform(0, ttl / 3 / len(names)))
            holder.take()

    def report(self) -> list[dict[str, Any]]:
        return [asdict(holder.report()) for holder in self._holders]


class Holders(JsonProcess):
    """Controls the process of the holders. `under` is a wrapper command, which must turn into that process."""

    def __init__(self, under: Sequence[str] = ()) -> None:
        super().__init__([*under, sys.executable, "-m", "tests.integration.holder"])

    def run(self, *command: str) -> None:
        """Runs a command from the holders' process, and so in its network namespace."""
        self.call("run", command=command)

    def take(self, endpoint: str, names: Sequence[str], ttl: float) -> None:
        self.call("take", endpoint=endpoint, names=names, ttl=ttl)

    def pause(self) -> None:
        self.send(signal.SIGSTOP)

    def resume(self) -> None:
        self.send(signal.SIGCONT)

    def losses(self) -> dict[str, Loss]:
        """Waits until every lock is lost, and returns the records by name."""
        return {each["name"]: Loss(**each) for each in self.call("report")}


if __name__ == "__main__":
    serve(_Process())
