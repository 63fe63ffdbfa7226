"""Provides a log collector that has stopped reading."""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any


class Collector:
    """A named pipe that is full until read() is called."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path)
        self.path, self.data = path, b""
        self._fd = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        self.block()

    def block(self) -> None:
        """Fills the pipe."""
        with suppress(BlockingIOError):
            while True:
                os.write(self._fd, b"\n" * 4096)

    def read(self) -> list[dict[str, Any]]:
        """Reads what is in the pipe, and returns all JSON lines so far."""
        with suppress(BlockingIOError):
            while True:
                self.data = (self.data + os.read(self._fd, 2**20)).lstrip(b"\n")
        return [json.loads(line) for line in self.data.split(b"\n")[:-1] if line.startswith(b"{")]

    def close(self) -> None:
        os.close(self._fd)
