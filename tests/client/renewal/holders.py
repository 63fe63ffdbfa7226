"""Runs programs that keep the GIL for as long as a test wants."""

import os
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

import psutil

from tests.client.programs import CLIENT_MODULES, PATH
from tests.support import forking
from tests.support.eventually import eventually
from tests.support.processes import kill_all

HEAD = '''
import ctypes, os, sys
from lockd_client import *

sys.stdout.reconfigure(line_buffering=True)

def c_call():
    """Says so, and keeps the GIL until the test answers."""
    library = ctypes.PyDLL(None)
    library.write(1, b"busy\\n", 5)
    while library.read(0, ctypes.create_string_buffer(1), 1) < 0:
        pass
'''


class Holder(psutil.Process):
    def __init__(self, program: subprocess.Popen[str]) -> None:
        super().__init__(program.pid)
        assert program.stdin is not None
        assert program.stdout is not None
        self.stdin, self.stdout = program.stdin, program.stdout

    def line(self) -> str:
        return self.stdout.readline().strip()

    def wait_until_busy(self) -> None:
        assert self.line() == "busy"

    def go_on(self, keys: bytes = b".") -> str:
        """Ends the C call, and returns the next line of output."""
        os.write(self.stdin.fileno(), keys)
        return self.line()

    def renewal_process(self) -> psutil.Process:
        """Waits until the program has a renewal process that has finished starting, and returns it."""

        def found() -> list[psutil.Process]:
            with suppress(psutil.Error):
                children = [child for child in self.children() if child.name() == "lockd-renewal"]
                return [child for child in children if _has_table(child)]
            return []

        [process] = eventually(found)
        return process


def _has_table(process: psutil.Process) -> bool:
    return any("lockd-leases" in each.path for each in process.memory_maps())


@contextmanager
def holder(script: str, environment: Mapping[str, str], *, first: str = "") -> Iterator[Holder]:
    """Runs a script that can call `c_call()`. The code in `first` runs before the client is imported."""
    command = [sys.executable, "-c", first + HEAD + textwrap.dedent(script)]
    settings = PATH | {name: value for name, value in environment.items() if name.startswith(("LOCKD_", "PYTHONPATH"))}
    preloaded = () if first or settings["PYTHONPATH"] != PATH["PYTHONPATH"] else CLIENT_MODULES
    with forking.start(
        command, preloaded, env=settings, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        process = Holder(program)
        try:
            yield process
        finally:
            with suppress(psutil.NoSuchProcess):
                kill_all([*process.children(recursive=True), process])
