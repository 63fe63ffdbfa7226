"""Builds the command lines and the environment with which the scheduler calls `lockd`."""

import os
import sys
from dataclasses import dataclass

_PATH_VARIABLES = ("LOCKD_CONFIG", "LOCKD_TOKEN_FILE", "LOCKD_CACERT", "LOCKD_CERT", "LOCKD_KEY")


@dataclass(frozen=True, slots=True)
class Lockd:
    """Calls this installation of `lockd` with the scheduler's connection settings, from any working directory."""

    options: tuple[str, ...]
    """The connection options, with absolute paths."""

    def command(self, *words: str) -> list[str]:
        """Returns the command line for a command such as `runs jobs`, to which more arguments can be appended."""
        return [sys.executable, "-P", "-m", "lockd", *words, *self.options]  # -P keeps the directory out of sys.path.

    @staticmethod
    def environment() -> dict[str, str]:
        return os.environ | {name: _absolute(os.environ[name]) for name in _PATH_VARIABLES if os.environ.get(name)}


def _absolute(path: str) -> str:
    return os.path.abspath(os.path.expanduser(path))
