"""Shows where a hung `lockd` subprocess is stuck, by having it dump its Python stacks to a file on a signal."""

import contextlib
import os
import sys
import tempfile
from pathlib import Path

import psutil

from tests.cli.program import ASKED, FILE
from tests.support.eventually import eventually

DUMP_TIMEOUT_S = 5.0
MAIN = "from tests.cli.program import main; main()"
"""The program that a subprocess runs instead of `lockd`, so that its stacks can be dumped."""


class Stacks:
    """The temporary file for one process's stacks. Pass `environment` to the process, and call `close()` afterwards."""

    def __init__(self) -> None:
        self._file = tempfile.NamedTemporaryFile("r", suffix=".stacks")  # noqa: SIM115  # closed with this object
        self.environment = {FILE: self._file.name}

    def close(self) -> None:
        self._file.close()

    def of(self, process: int) -> str:
        """Returns a process's stacks, its threads' kernel states and its children. Before `main()`, this kills it."""
        system = "\n".join([_tasks(process), *map(str, psutil.Process(process).children(recursive=True))])
        os.kill(process, ASKED)
        with contextlib.suppress(AssertionError):  # The process wrote no stacks.
            eventually(
                lambda: "in <module>" in self._text(), DUMP_TIMEOUT_S
            )  # This is the last line of the main thread's stack, which is written last.
        return f"{self._text()}\n{system}"

    def _text(self) -> str:
        return Path(self._file.name).read_text()


def _tasks(process: int) -> str:
    """Describes what each thread of a process is waiting for in the kernel."""
    return "\n".join(
        " ".join([task.name, *(_line(task / each) for each in ("comm", "wchan", "syscall"))])
        for task in sorted(Path(f"/proc/{process}/task").glob("*"))
    )


def _line(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:
        return "?"


def who_has(fd: int) -> list[str]:
    """Lists the other processes that have a pipe open, and so keep its reader waiting."""
    found: list[str] = []
    if sys.platform != "linux":
        return found
    pipe = os.readlink(f"/proc/self/fd/{fd}")
    for process in psutil.process_iter():
        with contextlib.suppress(OSError, psutil.Error):
            ends = [os.readlink(each) for each in Path(f"/proc/{process.pid}/fd").glob("*")]
            if pipe in ends and process.pid != os.getpid():
                found.append(f"{process} {process.cmdline()}")
    return found
