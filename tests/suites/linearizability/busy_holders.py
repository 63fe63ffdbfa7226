"""Runs programs whose work is a C call that keeps the GIL for longer than the TTL, each in a process of its own.

Only the renewal process can keep their locks. In the suite's own process, such a call would stall all other clients.
"""

import asyncio
import ctypes
import logging
import math
import pickle
import signal
import subprocess
import sys
from contextlib import suppress
from random import Random
from typing import Any

from tests.suites.linearizability.history import Belief
from tests.suites.linearizability.lock_objects import Habit, Program


class BusyProcess:
    """Starts a program with these arguments in another process, and collects its beliefs."""

    def __init__(self, kind: str, name: str, habit: Habit, endpoints: list[str], rng: Random, began: float) -> None:
        self.beliefs: list[Belief] = []
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self._process.stdin is not None
        with self._process.stdin as stream:
            pickle.dump((kind, name, habit, endpoints, rng, began), stream)

    def run(self) -> None:
        assert self._process.stdout is not None
        with self._process, suppress(EOFError):
            while True:
                self.beliefs.append(pickle.load(self._process.stdout))
        assert self._process.returncode == 0, f"a busy program has ended with {self._process.returncode}"

    def finish(self) -> None:
        self._process.terminate()  # This also interrupts the C call.


class _BusyProgram(Program):
    def _compute(self, seconds: float) -> None:
        ctypes.PyDLL(None).sleep(math.ceil(seconds))

    def _keep(self, belief: Belief) -> None:
        sys.stdout.buffer.write(pickle.dumps(belief))
        sys.stdout.flush()


def main() -> None:
    logging.disable()  # Each belief has its error.
    arguments: tuple[Any, ...] = pickle.load(sys.stdin.buffer)
    program = _BusyProgram(*arguments[1:])
    signal.signal(signal.SIGTERM, lambda *_: program.finish())
    if arguments[0] == "blocking":
        program.run_blocking()
    else:
        asyncio.run(program.run_async())


if __name__ == "__main__":
    main()
