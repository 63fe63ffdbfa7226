"""Reads and writes files that hold keys and secrets. Reads check the permissions, and writes are atomic."""

import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from lockd_client._config.files import load_chain, permission_hint, read

__all__ = ["NewFile", "NotPrivate", "load_chain", "read_private", "replace", "write_new"]

_FOLDER_MODE = 0o700
_OTHERS = stat.S_IROTH | stat.S_IWOTH
_GROUP = stat.S_IRGRP | stat.S_IWGRP


class NotPrivate(Exception):
    """A secret file can be read or written by every user. The message says how to fix its mode."""


class NewFile(NamedTuple):
    path: Path
    content: bytes
    mode: int = 0o600


def read_private(path: Path, *, may_be_public: bool = False) -> tuple[bytes, tuple[str, ...]]:
    """Returns a file's content, with a warning if its group has access to it.

    There is no warning if root owns the file and its group may only read it, which is how Kubernetes mounts a secret.

    Raises NotPrivate if every user may read or write it, and OSError if it cannot be read. With `may_be_public`, a file
    that every user may only read causes a warning instead.
    """
    with path.open("rb") as file:
        status, content = os.fstat(file.fileno()), read(file)
    mode = stat.S_IMODE(status.st_mode)
    if may_be_public and mode & _OTHERS == stat.S_IROTH:
        return content, (f"{path} is readable by all users (mode {mode:04o})",)
    if mode & _OTHERS:
        raise NotPrivate(f"{path} is accessible to all users (mode {mode:04o}); {permission_hint(path)}")
    unwanted = stat.S_IWGRP if status.st_uid == 0 else _GROUP
    return content, (f"{path} is accessible to its group (mode {mode:04o})",) if mode & unwanted else ()


def write_new(*files: NewFile) -> None:
    """Creates all the files or none of them, each one atomically. Raises FileExistsError if one already exists.

    If two processes race, the first wins. Missing directories are created, the innermost with mode 0700.
    """
    created: list[Path] = []
    with _temporary_copies(files) as temporary:
        try:
            for (path, _, _), name in zip(files, temporary, strict=True):
                os.link(name, path)
                created.append(path)
        except OSError as error:
            for created_path in created:
                created_path.unlink()
            raise OSError(error.errno, error.strerror, str(path)) from error  # without the temporary file's name


def replace(*files: NewFile) -> None:
    """Writes the files atomically, one at a time and in order, replacing any that exist."""
    with _temporary_copies(files) as temporary:
        for (path, _, _), name in zip(files, temporary, strict=True):
            os.replace(name, path)


@contextmanager
def _temporary_copies(files: Sequence[NewFile]) -> Iterator[list[str]]:
    """Writes each file's content to a temporary file in the same directory, and yields the temporary names."""
    names: list[str] = []
    try:
        for path, content, mode in files:
            path.parent.mkdir(mode=_FOLDER_MODE, parents=True, exist_ok=True)
            handle, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")  # mode 0600
            names.append(name)
            with os.fdopen(handle, "wb") as file:
                file.write(content)
                file.flush()
                os.fchmod(handle, mode)
                os.fsync(handle)
        yield names
    finally:
        for name in names:
            Path(name).unlink(missing_ok=True)
