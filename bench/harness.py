"""Provides what every benchmark needs: its command line, a temporary folder, and the code of other commits."""

import argparse
import math
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.figures import load, machine
from tests.compatibility.released import NoHistory, unpack_code

DEBIAN_PACKAGES = {"etcd": "etcd-server", "etcdctl": "etcd-client"}
"""The packages that are not named after their program."""


def parser(description: str | None, *, has_folder: bool = True) -> argparse.ArgumentParser:
    """Returns a parser to which a benchmark adds its own options. Pass its `--folder` to `workspace()`."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    if has_folder:
        parser.add_argument("--folder", type=_directory, help="where to put the data; default: the temporary folder")
    return parser


def count(text: str) -> int:
    """Parses an option that must be a positive integer."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def seconds(text: str) -> float:
    """Parses an option that must be a positive number of seconds."""
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError("must be a finite number above 0")
    return float(text)


def _directory(text: str) -> Path:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a directory")
    return Path(text).resolve()


def require(*programs: str) -> None:
    """Exits with an error unless all of these programs are installed."""
    for program in programs:
        if shutil.which(program) is None:
            sys.exit(f"Error: {program} is not installed; Debian has it in {DEBIAN_PACKAGES.get(program, program)}")


def exit_on_sigterm() -> None:
    """Makes SIGTERM unwind the stack as Ctrl-C does, so that the servers are stopped and their data is removed."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))


@contextmanager
def workspace(parent: Path | None = None) -> Iterator[Path]:
    """Yields a temporary folder for a run. It describes the machine, and prints its load before and after the run."""
    exit_on_sigterm()
    with tempfile.TemporaryDirectory(prefix="lockd-bench-", dir=parent) as name:
        folder = Path(name)
        print(f"{machine(folder)}\nbefore: {load()}\n", flush=True)
        yield folder
    print(f"\nafter: {load()}\n", flush=True)


def code_of(commit: str, folder: Path) -> Path:
    """Unpacks a commit's code into a new folder inside `folder`. It exits with an error if git lacks the commit."""
    try:
        return unpack_code(commit, Path(tempfile.mkdtemp(prefix="code-", dir=folder)))
    except NoHistory as error:
        sys.exit(f"Error: {error}")
