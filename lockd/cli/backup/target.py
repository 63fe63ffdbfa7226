"""Writes a backup to a file, a pipe, a device or stdout.

A regular file is replaced in one step once the new one is on disk, and a symbolic link to it stays a link. Pipes,
devices and open descriptors such as /dev/stdout cannot be replaced, so they get the bytes as they arrive.
"""

import errno
import itertools
import os
import re
import stat
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import IO

from lockd.cli import exits
from lockd.escape import escaped

STDOUT = "-"
READER_POLL_S = 0.05
LINKS_MAX = 40  # as on Linux
NAME_BYTES_MAX = 200  # leaves room for a suffix within the usual limit of 255


@dataclass(slots=True)
class Target:
    """An open destination for a backup.

    If the caller sets `keeps_previous`, the file that is replaced is kept under another name, which `kept` holds
    afterwards.
    """

    file: IO[bytes]
    is_stdout: bool = False
    replaces: Path | None = None
    """The regular file that the backup will become. It may not exist yet."""
    keeps_previous: bool = False
    kept: Path | None = None


@contextmanager
def open_target(name: str, timeout: float) -> Iterator[Target]:
    """Opens the destination of a backup. If it cannot be written, the command exits with a message that names it.

    `timeout` is how many seconds to wait for a program to open the other end of a named pipe.
    """
    if name == STDOUT:
        _refuse_terminal(sys.stdout.buffer)
        yield Target(sys.stdout.buffer, is_stdout=True)
        sys.stdout.buffer.flush()
        return
    try:
        descriptor = _open_stream(name, timeout)
        with _replacing(Path(os.path.realpath(name))) if descriptor is None else _streaming(descriptor) as target:
            yield target
    except OSError as error:
        exits.fail(f"{escaped(name)} cannot be written: {error.strerror}", exits.IO)


def _refuse_terminal(file: IO[bytes]) -> None:
    if file.isatty():
        exits.fail("a backup is binary data: send it to a file or a pipe, not to a terminal", exits.USAGE)


# ---- pipes, devices and descriptors


def _open_stream(name: str, timeout: float) -> int | None:
    """Returns a descriptor to write to, or None if the name refers to a regular file or does not exist yet."""
    number = _descriptor_named(name)
    if number is not None:
        return os.dup(number)  # Opening it again would lose its position, and fails for a socket.
    try:
        mode = os.stat(name).st_mode
    except FileNotFoundError:
        if name.endswith("/"):
            raise
        return None
    if stat.S_ISREG(mode):
        return None
    return _open_pipe(name, timeout) if stat.S_ISFIFO(mode) else os.open(name, os.O_WRONLY | os.O_NOCTTY)


def _descriptor_named(name: str) -> int | None:
    """Returns the file descriptor that a name such as /dev/stdout or /dev/fd/3 refers to, if any."""
    for _ in range(LINKS_MAX):
        folder, last = os.path.split(name)
        folder = os.path.realpath(folder)
        if re.fullmatch(rf"(/dev|/proc/{os.getpid()}(/task/\d+)?)/fd/\d{{1,9}}", f"{folder}/{last}"):
            return int(last)
        if not os.path.islink(name):
            break
        name = os.path.join(folder, os.readlink(name))
    return None


def _open_pipe(name: str, timeout: float) -> int:
    deadline = time.monotonic() + timeout
    while True:
        try:
            descriptor = os.open(name, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            if time.monotonic() >= deadline:
                raise OSError(error.errno, f"no program opened this pipe for reading within {timeout:g} s") from None
            time.sleep(READER_POLL_S)
        else:
            os.set_blocking(descriptor, True)
            return descriptor


@contextmanager
def _streaming(descriptor: int) -> Iterator[Target]:
    with open(descriptor, "wb") as file:
        _refuse_terminal(file)
        yield Target(file, is_stdout=_is_stdout(descriptor))
        file.flush()
        _sync(descriptor)


def _is_stdout(descriptor: int) -> bool:
    try:
        return os.path.sameopenfile(descriptor, 1)
    except OSError:  # stdout is closed
        return False


def _sync(descriptor: int) -> None:
    """Flushes a file to disk, unless it is of a kind that cannot be flushed, such as a pipe."""
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise


# ---- regular files


@contextmanager
def _replacing(path: Path) -> Iterator[Target]:
    """Writes a temporary file and then renames it to `path`. Only its owner may read it, as it has token hashes."""
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{_short_name(path)}.")
    try:
        with open(descriptor, "wb") as file:
            target = Target(file, replaces=path)
            yield target
            file.flush()
            os.fsync(descriptor)
        if target.keeps_previous and path.exists():
            target.kept = _keep(path)
        os.replace(temporary, path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    with suppress(PermissionError):  # A folder may be writable but not readable.
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            _sync(folder)
        finally:
            os.close(folder)


def _keep(path: Path) -> Path:
    """Gives a file a second name that includes its modification time, without overwriting any other file."""
    name = f"{_short_name(path)}.kept-{datetime.fromtimestamp(path.stat().st_mtime, UTC):%Y%m%dT%H%M%SZ}"
    candidates = (path.with_name(f"{name}-{number}" if number > 1 else name) for number in itertools.count(1))
    kept = next(candidate for candidate in candidates if not os.path.lexists(candidate))
    try:
        os.link(path, kept)
    except FileExistsError:
        raise
    except OSError:  # The file system has no hard links, or the file is another user's.
        path.rename(kept)
    return kept


def _short_name(path: Path) -> str:
    return os.fsencode(path.name)[:NAME_BYTES_MAX].decode(errors="ignore")
