"""Notices changes to a crontab by reading it, which works through swapped links and on any file system."""

from pathlib import Path

from lockd_client._config import files

MIB_MAX = 4


def read(file: Path) -> bytes | str:
    """Returns the content of a crontab, or else the reason why it cannot be read."""
    try:
        return files.read(file, MIB_MAX)
    except OSError as error:
        return error.strerror or str(error)


class Watcher:
    """Follows a file whose present content is `content`."""

    def __init__(self, file: Path, content: bytes) -> None:
        self._file = file
        self._reported: bytes | str = content
        self._seen: bytes | str = content

    def poll(self) -> bytes | str | None:
        """Returns the result of `read()` if it has changed, and otherwise None.

        A change counts only when two polls in a row agree, because half of a line can be a different command.
        """
        before = self._seen
        self._seen = read(self._file)
        if self._seen != before or self._seen == self._reported:
            return None
        self._reported = self._seen
        return self._seen
