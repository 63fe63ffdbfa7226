"""Runs a program on its own pseudo-terminal for tests."""

import os
import select
import sys
import time
from collections.abc import Mapping, Sequence

from tests.support import forking
from tests.support.eventually import TIMEOUT_S

LOGIN = "import os, sys; os.login_tty(0); os.write(1, bytes(1))"
"""Starts a new session on the terminal, and says so. `pty.fork()` could deadlock, because the tests have threads."""


class Terminal:
    """A context manager for a program on a pseudo-terminal. It kills the program on exit."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str], preload: Sequence[str] = ()) -> None:
        """Starts the command. With `preload`, a `python -c` is forked from a server that has imported those modules."""
        self._fd: int | None  # None: hung up
        self._fd, terminal = os.openpty()
        if preload and tuple(command[:2]) == (sys.executable, "-c"):
            login = [sys.executable, "-c", f"{LOGIN}\n{command[2]}", *command[3:]]
        else:
            login = [sys.executable, "-I", "-S", "-c", f"{LOGIN}; os.execvp(sys.argv[1], sys.argv[1:])", *command]
        self._process = forking.start(login, preload, env=env, stdin=terminal, stdout=terminal, stderr=terminal)
        os.close(terminal)
        assert os.read(self._fd, 1) == b"\0"  # The session now has its terminal.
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
