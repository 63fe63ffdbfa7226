"""Starts `lockd cron` processes for tests, by default on a clock that stands still until the test sets it."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import psutil

from tests.cli.command import FOLDERS
from tests.support import forking
from tests.support.eventually import TIMEOUT_S, eventually

_PRELOADED = "tests.cron.preloaded"
_SITE = """\
import pathlib
from lockd_client import clock
clock.unix_time = lambda: float(pathlib.Path(__file__).with_name("now").read_text())
"""
_FAST = """\
import importlib.util
from lockd.cli import main
package = "lockd.cron" if importlib.util.find_spec("lockd.cron") else "lockd.cli.cron"  # as in release 0.10
importlib.import_module(f"{package}.scheduler").TICK_S = 0.05
main()
"""


def unix(text: str) -> int:
    """Returns the Unix time of a time in UTC, such as `2024-01-01T04:00`."""
    return int(datetime.fromisoformat(f"{text}Z").timestamp())


def replace_file(file: Path, text: str) -> None:
    new = file.with_name(f"{file.name}.new")
    new.write_text(text)
    new.replace(file)


class FakeClock:
    """The time of day for the schedules of all lockd processes that have `folder` on their PYTHONPATH."""

    def __init__(self, folder: Path, now: float) -> None:
        self.folder = folder
        folder.mkdir()
        (folder / "sitecustomize.py").write_text(_SITE)
        self.set(now)

    @property
    def is_plain(self) -> bool:
        """Whether no test has added code to the start of those processes."""
        return (self.folder / "sitecustomize.py").read_text() == _SITE

    def set(self, now: float) -> None:
        self.now = now
        replace_file(self.folder / "now", str(now))


class Scheduler:
    """One `lockd cron` process, whose output is appended to the file `log` unless `stdout` is given."""

    def __init__(
        self,
        crontab: Path,
        log: Path,
        environment: Mapping[str, str],
        clock: FakeClock | None,
        *options: str,
        under: Sequence[str] = (),
        stdout: int | None = None,
        code: str = FOLDERS,
        forks: bool = False,
    ) -> None:
        """Starts the scheduler. `code` is the PYTHONPATH with the release to run.

        With `forks`, it is forked from a server, unless it has a wrapper, other code or a customised start.
        """
        path = os.pathsep.join([str(clock.folder), code]) if clock else code
        command = [*under, sys.executable, *(("-c", _FAST) if clock else ("-m", "lockd"))]
        preload: list[str] = []
        if forks and clock and clock.is_plain and code == FOLDERS and forking.can_fork(command):
            path, preload = code, [_PRELOADED]
            command[-1] = f"from {_PRELOADED} import main; main({str(clock.folder)!r})"
        self._log = log
        self._seen: set[psutil.Process] = set()
        with log.open("ab") as file:
            self.process = forking.start(
                [*command, "cron", *options, str(crontab)],
                preload,
                env={**environment, "PYTHONPATH": path, "TZ": "UTC", "HOME": str(crontab.parent)},
                cwd=log.parent,
                stdin=subprocess.DEVNULL,
                stdout=file if stdout is None else stdout,
                stderr=file,
                start_new_session=True,
            )

    @property
    def lines(self) -> list[str]:
        """The lines of the log, without their times."""
        return re.sub(r"(?m)^[0-9-]{10} [0-9:]{8} ", "", self._log.read_text()).splitlines()

    def wait_for(self, start: str, count: int = 1) -> str:
        """Waits until so many lines begin with this text, and returns the last of them."""
        try:
            return eventually(lambda: [line for line in self.lines if line.startswith(start)][count - 1 :])[0]
        except AssertionError as error:
            error.add_note(f"no line begins with {start!r}:\n{self._log.read_text()[-4000:]}")
            raise

    def descendants(self) -> list[psutil.Process]:
        found = []
        with suppress(psutil.NoSuchProcess):
            found = psutil.Process(self.process.pid).children(recursive=True) if self.process.poll() is None else []
        self._seen.update(found)
        return found

    def fork_server(self) -> psutil.Process:
        (server,) = psutil.Process(self.process.pid).children()
        return server

    def runs(self) -> list[psutil.Process]:
        return self.fork_server().children()

    def send(self, number: int) -> None:
        self.descendants()  # They must be ended with the test, even if they outlive the scheduler.
        self.process.send_signal(number)

    def stop(self) -> int:
        self.send(signal.SIGTERM)
        return self.process.wait(TIMEOUT_S)

    def kill_all(self) -> None:
        """Kills the scheduler and all that it has started, as the failure of its host does."""
        self.send(signal.SIGSTOP)
        for number in (signal.SIGSTOP, signal.SIGSTOP, signal.SIGKILL):  # No process may see another one die.
            self.descendants()
            for each in self._seen:
                with suppress(psutil.NoSuchProcess):
                    each.send_signal(number)
        self.process.kill()
        self.process.wait(TIMEOUT_S)
