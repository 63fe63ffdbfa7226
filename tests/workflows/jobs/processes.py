"""Runs services and workers as processes that tests can kill and restart."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support import forking
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S


class Program:
    """A process that runs program.py in the role `service` or `worker`."""

    def __init__(self, folder: Path, role: str, settings: Mapping[str, Any]) -> None:
        self.log = folder / f"{role}-{len(list(folder.glob('*.log')))}.log"
        self._command = [sys.executable, "-m", "tests.workflows.jobs.program", role, json.dumps(settings)]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        kept = {name: value for name, value in os.environ.items() if not name.startswith("LOCKD_")}
        with self.log.open("ab") as log:
            self._process = forking.start(
                self._command,
                ["tests.workflows.jobs.program"],
                cwd=ROOT,
                env={**kept, "LOCKD_CONFIG": os.devnull},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def end(self, number: signal.Signals = signal.SIGKILL) -> int:
        """Sends a signal to the process and returns its exit code."""
        assert self._process is not None
        self._process.send_signal(number)
        return self.wait()

    def wait(self) -> int:
        """Waits for the process to exit, and returns its exit code."""
        assert self._process is not None
        return self._process.wait(TIMEOUT_S)

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspends the process during the `with` block, like a long stall of its machine."""
        os.kill(self.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.pid, signal.SIGCONT)

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            error.add_note(f"---- {self.log.name}\n" + self.log.read_text(errors="replace")[-4000:])
        if self.is_running:
            self.end()
