"""Calls methods in a child process over its standard input and output.

A request is one line of JSON, `{"do": method, ...arguments}`, and the reply is one line with the return value.
"""

import json
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support import forking

ROOT = Path(__file__).resolve().parents[2]


class JsonProcess:
    """A child process whose methods the test calls. Leaving the `with` block kills the process."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        within: float | None = None,
        preload: Sequence[str] = (),
    ) -> None:
        """Starts the command, by default in this process's environment.

        `within` is the timeout for each reply, in seconds. With a timeout, only one request may be outstanding at a
        time. With `preload`, the process is forked from a server that has imported those modules.
        """
        self._within = within
        self._process = forking.start(
            command,
            preload,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
            env=environment,
            start_new_session=True,  # Ctrl-C in the terminal must reach only the test.
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def ask(self, do: str, **arguments: object) -> None:
        """Sends a request without waiting for its reply, which `answer()` reads later."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"do": do, **arguments}) + "\n")
        self._process.stdin.flush()

    def answer(self) -> Any:
        assert self._process.stdout is not None
        if self._within is not None:
            readable, _, _ = select.select([self._process.stdout], [], [], self._within)
            assert readable, f"no answer within {self._within} s"
        line = self._process.stdout.readline()
        assert line, f"a process ended with exit code {self._process.wait()}; its stderr says why"
        return json.loads(line)

    def call(self, do: str, **arguments: object) -> Any:
        self.ask(do, **arguments)
        return self.answer()

    def send(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


def call_directly(call: Callable[[], Any]) -> Any:
    return call()


def serve(target: object, attempt: Callable[[Callable[[], Any]], Any] = call_directly) -> None:
    """Serves requests in the child process by calling the methods of `target`.

    `attempt` is given each call as a function, and returns the reply. It can be used to turn exceptions into replies.
    """
    for line in sys.stdin:
        asked = json.loads(line)
        call = partial(getattr(target, asked.pop("do")), **asked)
        sys.stdout.write(json.dumps(attempt(call)) + "\n")
        sys.stdout.flush()
