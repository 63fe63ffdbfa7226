"""Stores snapshots as named files, because they are too large for the key-value store."""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from lockd.persistence.errors import translate_os_errors

_NAME = re.compile(r"[A-Za-z0-9_-][A-Za-z0-9._-]*")
_PART = ".part"


class SnapshotDirectory:
    """Keeps snapshot files in one directory. Every method blocks, and raises StoreFailed on I/O errors.

    A name consists of letters, digits, '.', '_' and '-', and must not begin with '.' or end in '.part'. Other names
    raise ValueError. The constructor removes partial files that were left behind by a crash.

    The files are only a cache, so the directory is created again if someone deletes it while the node runs.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        with translate_os_errors(path):
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            for part in path.glob(f"*{_PART}"):
                part.unlink(missing_ok=True)

    def put(self, name: str, chunks: Iterable[bytes]) -> None:
        """Writes and syncs a whole file atomically. An existing file of that name stays until the new one is complete.

        Exceptions from `chunks` are propagated, except that an OSError becomes StoreFailed too.
        """
        final = self._file(name)
        part = self._path / (name + _PART)
        try:
            with _opened(part, "wb") as opened:
                opened.writelines(chunks)
                opened.flush()
                os.fsync(opened.fileno())
            with translate_os_errors(final):
                part.replace(final)
                sync_directory(self._path)
        except BaseException:
            with suppress(OSError):  # The original error matters more, and the next start removes the file.
                part.unlink(missing_ok=True)
            raise

    def size(self, name: str) -> int:
        """Returns the size of a file in bytes, or 0 if it does not exist."""
        file = self._file(name)
        with translate_os_errors(file):
            return file.stat().st_size if file.exists() else 0

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Returns up to `size` bytes from `offset`, or b"" at the end.

        Raises StoreFailed if the file does not exist.
        """
        with _opened(self._file(name), "rb") as opened:
            return os.pread(opened.fileno(), size, offset)

    def append(self, name: str, offset: int, data: bytes) -> None:
        """Truncates a file to `offset` bytes and writes `data` there, without syncing. Offset 0 creates the file.

        Raises ValueError if the offset is beyond the end of the file, which would leave a hole.
        """
        check_offset(name, offset, self.size(name))
        with _opened(self._file(name), "ab") as opened:
            opened.truncate(offset)
            opened.write(data)

    def names(self) -> list[str]:
        """Returns the sorted names of the files, except for those that put() is still writing."""
        with translate_os_errors(self._path):
            files = self._directory().iterdir()
            return sorted(file.name for file in files if _is_valid_name(file.name) and file.is_file())

    def remove(self, name: str) -> None:
        """Deletes a file if it exists."""
        file = self._file(name)
        with translate_os_errors(file):
            file.unlink(missing_ok=True)
            sync_directory(self._path)

    def _file(self, name: str) -> Path:
        return self._directory() / check_name(name)

    def _directory(self) -> Path:
        with translate_os_errors(self._path):
            self._path.mkdir(mode=0o700, exist_ok=True)
        return self._path


def check_name(name: str) -> str:
    """Returns `name`, or raises ValueError if it is not a valid name for a snapshot file."""
    if not _is_valid_name(name):
        raise ValueError(f"file name {name!r}: letters, digits, '.', '_', '-'; no '.' in front, no '.part' at the end")
    return name


def check_offset(name: str, offset: int, size: int) -> None:
    """Checks that `offset` lies within a file of `size` bytes, and raises ValueError otherwise."""
    if not 0 <= offset <= size:
        raise ValueError(f"append at {offset} to {check_name(name)}, which has {size} bytes")


def sync_directory(path: Path) -> None:
    """Syncs a directory, so that changes to its entries are on disk. Raises OSError on failure."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _is_valid_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None and not name.endswith(_PART)


@contextmanager
def _opened(file: Path, mode: str) -> Iterator[IO[bytes]]:
    with translate_os_errors(file), open(file, mode, opener=partial(os.open, mode=0o600)) as opened:
        yield opened
