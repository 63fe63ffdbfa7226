"""Runs a program on its own pseudo-terminal for tests."""

import os
import select
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

from tests.support.eventually import TIMEOUT_S

LOGIN = "import os, sys; os.login_tty(0); os.close(int(sys.argv[1])); os.execvp(sys.argv[2], sys.argv[2:])"
"""Runs a command in a new session on the terminal. `pty.fork()` could deadlock, because the tests have threads."""


class Terminal:
    """A context manager for a program on a pseudo-terminal. It kills the program on exit."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str]) -> None:
        self._fd: int | None  # None: hung up
        self._fd, terminal = os.openpty()
        reader, writer = os.pipe()
        login = [sys.executable, "-I", "-S", "-c", LOGIN, str(writer), *command]
        self._process = subprocess.Popen(login, env=env, stdin=terminal, pass_fds=[writer])
        os.close(terminal)
        os.close(writer)
        os.read(reader, 1)  # Returns once the session has its terminal.
        os.close(reader)
        self.pid = self._process.pid
        self.text = ""
        self._read_to = 0

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        if self._fd is not None:
            os.close(self._fd)

    def type(self, text: str) -> None:
        os.write(self._end(), text.encode())

    def sees(self, text: str) -> None:
        """Waits until the text appears in the output, after the previous match."""
        deadline = time.monotonic() + TIMEOUT_S
        while text not in self.text[self._read_to :]:
            left = deadline - time.monotonic()
            assert left > 0, f"{text!r} is not in {self.text[self._read_to :]!r}"
            if select.select([self._end()], [], [], left)[0]:
                self.text += os.read(self._end(), 4096).decode()
        self._read_to = self.text.index(text, self._read_to) + len(text)

    def hang_up(self) -> None:
        """Hangs up the terminal, as a broken connection or a closed window does."""
        os.close(self._end())
        self._fd = None

    def ends_with(self) -> int:
        """Waits for the program to exit, and returns its exit code."""
        deadline = time.monotonic() + TIMEOUT_S
        while self._fd is not None and time.monotonic() < deadline:
            if select.select([self._fd], [], [], 0.05)[0]:  # Keep reading, so that its writes do not block.
                try:
                    output = os.read(self._fd, 4096)
                except OSError:  # All processes have closed the terminal. macOS returns no bytes instead.
                    break
                if not output:
                    break
                self.text += output.decode()
        return self._process.wait(TIMEOUT_S)

    def group(self) -> int:
        """Returns the terminal's foreground process group, which is `pid` at first."""
        return os.tcgetpgrp(self._end())

    def _end(self) -> int:
        assert self._fd is not None, "it was hung up"
        return self._fd
