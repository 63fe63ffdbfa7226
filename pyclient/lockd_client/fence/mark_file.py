"""Stores a fencing token in a file, with atomic and durable updates and a checksum that detects damage."""

import os
import re
import zlib
from pathlib import Path

from lockd_client.fence.errors import DamagedMark

_MARK = re.compile(rb"lockd-fence 1 ([0-9]{1,16}) ([0-9a-f]{8})\n")


class MarkFile:
    """A file that holds the highest fencing token seen. The caller must prevent concurrent updates.

    An update is first written to the same path with the suffix `-new`.
    """

    def __init__(self, path: Path) -> None:
        self._path, self._new = path, path.with_name(path.name + "-new")

    def highest(self) -> int:
        """Returns the stored token, or 0 if there is no file. Raises DamagedMark if the file is corrupt."""
        try:
            found = _MARK.fullmatch(self._path.read_bytes())
        except FileNotFoundError:
            return 0
        if found is None or found[0] != _line(int(found[1])):
            raise DamagedMark(self._path)
        return int(found[1])

    def replace(self, token: int) -> None:
        """Stores a token durably. If this raises OSError, the file holds either the old token or the new one."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC
        with open(os.open(self._new, flags, 0o666), "wb") as file:
            file.write(_line(token))
            file.flush()
            os.fsync(file.fileno())
        os.replace(self._new, self._path)
        folder = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(folder)  # makes the rename durable
        finally:
            os.close(folder)


def _line(token: int) -> bytes:
    return b"lockd-fence 1 %d %08x\n" % (token, zlib.crc32(b"%d" % token))
