"""What stands at the other end of stdout and stderr: a terminal, where people read, or a program."""

import math
import os
import sys
from typing import TextIO


def is_terminal(stream: TextIO | None) -> bool:
    """False where it was closed, too."""
    return stream is not None and not stream.closed and stream.isatty()


def width() -> float:
    """Of the lines on stdout. Infinite where a program reads them: it gets every text whole."""
    if not is_terminal(sys.stdout):
        return math.inf
    try:
        return int(os.environ.get("COLUMNS", "")) or _asked()
    except ValueError:
        return _asked()


def _asked() -> float:
    """What the terminal says of itself; 0 where it does not know."""
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or math.inf
    except OSError:
        return math.inf
