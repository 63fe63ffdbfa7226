"""Notices changes to a crontab by reading it, which works through swapped links and on any file system."""

from pathlib import Path

BYTES_MAX = 4 * 1024 * 1024


def read(file: Path) -> bytes | str:
    """Returns the content of a crontab, or else the reason why it cannot be read."""
    try:
        with file.open("rb") as opened:
            content = opened.read(BYTES_MAX + 1)
    except OSError as error:
        return error.strerror or str(error)
    return content if len(content) <= BYTES_MAX else f"the file is larger than the limit of {BYTES_MAX // 2**20} MiB"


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
