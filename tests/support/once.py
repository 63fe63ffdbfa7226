"""Provides what must exist only once, although each test file runs in a process of its own."""

import atexit
import fcntl
import functools
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path


@functools.cache
def common_folder() -> Path:
    """Returns a folder that lasts until this process exits. Children that are forked after the first call share it."""
    folder = tempfile.mkdtemp(prefix="lockd-tests-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder)


def made_once(name: str, fill: Callable[[Path], object]) -> Path:
    """Returns the folder of this name, which the first caller fills while the others wait. Do not change it."""
    folder = common_folder() / name
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            if not folder.exists():
                unfinished = Path(tempfile.mkdtemp(dir=folder.parent))
                fill(unfinished)
                unfinished.rename(folder)
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # A child that another thread has forked would keep the file open.
    return folder


def unique_number() -> int:
    """Returns 1, 2, 3 and so on, whichever process asks. Use it for names on a server that several files use."""
    with open(common_folder() / "counter", "ab", buffering=0) as counter:
        counter.write(b".")
        return os.lseek(counter.fileno(), 0, os.SEEK_CUR)
