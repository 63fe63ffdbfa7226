"""Provides a fence for a file or a directory, for processes that share a file system with a working flock(2).

    fence = FileFence("/srv/report.csv")
    with client.lock("nightly-report", ttl=30) as lock:
        with fence.write(lock.token) as path:
            path.write_text(...)

Next to `report.csv`, the fence keeps the highest exclusive token (the mark) in `report.csv.fence`. It also locks
`report.csv.fence-lock` from the check until the end of the `with` block, so no token is checked while another holder is
writing. A writer that is paused inside the block therefore keeps others out until it continues or dies, and they
log a warning. The files for slot 3 of a semaphore are `report.csv.fence-slot-3` and `report.csv.fence-slot-3-lock`.

The mark is replaced atomically, and is on disk before the block runs. An unreadable mark raises DamagedMark, because
starting again from 0 would admit a stale writer. Delete these files only while nobody is writing.
"""

import hashlib
import math
import os
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from itertools import islice
from pathlib import Path

from lockd_client._arguments import time_left
from lockd_client.errors import InvalidArgument
from lockd_client.fence._waiting import warning_if_slow
from lockd_client.fence.errors import FenceBusy
from lockd_client.fence.mark_file import MarkFile
from lockd_client.fence.values import SLOT_MAX, check_not_stale, checked_name, checked_slot, checked_token

try:
    import fcntl
except ImportError as error:
    raise ImportError("FileFence needs flock(2), which Windows lacks; use SqlFence", name=error.name) from error

POLL_S = 0.01
"""The interval between attempts to take the file lock, because flock(2) has no timeout."""
LISTED_MAX = 10_000
"""In a directory with more entries than this, trying the name of every slot is faster than listing it."""


class FileFence:
    """Checks a fencing token before each write or read of a file. It is thread-safe, but not re-entrant.

    All users must reach the file by the same path. Symbolic links in its directories are resolved, but a link in the
    last component is not, since that link may be what gets replaced. Hard links count as different files.
    """

    def __init__(self, path: str | os.PathLike[str], *, name: str | None = None) -> None:
        """Create a fence for a path, whose directory must exist. Errors call it `name`, which defaults to the path."""
        given = Path(os.path.abspath(path))
        if not given.name:
            raise InvalidArgument(f"path must have a parent directory for the mark file, unlike {os.fspath(path)!r}")
        self.path = given.parent.resolve() / given.name
        self._name = str(self.path) if name is None else name

    @contextmanager
    def write(self, token: int, *, wait: float | timedelta | None = None, slot: int | None = None) -> Iterator[Path]:
        """Check an exclusive holder's token, and keep all other users out of the file during the `with` block.

        `wait` limits how many seconds to wait for other users, and None waits indefinitely. A wait of more than five
        seconds is logged as a warning. Raises StaleToken if a higher token has been seen, FenceBusy if the wait ends,
        or DamagedMark if a mark is unreadable.

        For a semaphore, pass the number of a held `slot`. Each slot has its own mark, and the users of different
        slots do not wait for each other. A slot and an exclusive holder do, and the older one is rejected.
        """
        checked_token(token)
        with self._mark(fcntl.LOCK_EX, token, wait, slot) as mark:
            if token > mark.highest():
                mark.replace(token)
            yield self.path

    @contextmanager
    def read(self, token: int, *, wait: float | timedelta | None = None, slot: int | None = None) -> Iterator[Path]:
        """Check a shared holder's token, and keep writers out of the file during the `with` block.

        The token does not raise the mark. The arguments and errors are those of `write()`.
        """
        checked_token(token)
        with self._mark(fcntl.LOCK_SH, token, wait, slot):
            yield self.path

    def check(
        self, token: int, *, shared: bool = False, wait: float | timedelta | None = None, slot: int | None = None
    ) -> None:
        """Check a token as `write()` or `read()` does, but without protecting anything that the caller
        does afterwards.
        """
        with self.read(token, wait=wait, slot=slot) if shared else self.write(token, wait=wait, slot=slot):
            return

    @contextmanager
    def _mark(self, mode: int, token: int, wait: float | timedelta | None, slot: int | None) -> Iterator[MarkFile]:
        """Checks a token against all the marks that apply to it, and yields its own mark, which stays locked."""
        with ExitStack() as stack:
            if checked_slot(slot) is None:
                mark = stack.enter_context(self._locked(mode, wait, None))
                others = self._marks_of_slots()
            else:
                began = time.monotonic()
                others = [stack.enter_context(self._locked(fcntl.LOCK_SH, wait, None))]
                if wait is not None:
                    wait = max(0.0, round(time_left(wait, "wait") - (time.monotonic() - began), 3))
                mark = stack.enter_context(self._locked(mode, wait, slot))
            check_not_stale(max(each.highest() for each in (mark, *others)), self._name, token, slot)
            yield mark

    def _mark_name(self, slot: int | None) -> str:
        return f"{self.path.name}.fence" if slot is None else f"{self.path.name}.fence-slot-{slot}"

    def _marks_of_slots(self) -> list[MarkFile]:
        """Returns the marks of all the slots that have been used."""
        with os.scandir(self.path.parent) as entries:
            names = [entry.name for entry in islice(entries, LISTED_MAX + 1)]
        if len(names) > LISTED_MAX:
            folder = os.fspath(self.path.parent)
            every = map(self._mark_name, range(SLOT_MAX + 1))
            found = {name for name in every if os.access(f"{folder}/{name}", os.F_OK)}
        else:  # A listing can miss a mark that is being replaced, but not its lock file.
            pattern = re.compile(rf"({re.escape(self.path.name)}\.fence-slot-[0-9]+)(-lock)?")
            found = {match[1] for match in map(pattern.fullmatch, names) if match}
        return [MarkFile(self.path.with_name(name)) for name in found]

    @contextmanager
    def _locked(self, mode: int, wait: float | timedelta | None, slot: int | None) -> Iterator[MarkFile]:
        """Takes the file lock that protects a mark, and yields that mark."""
        mark = self._mark_name(slot)
        access = os.O_RDWR if mode == fcntl.LOCK_EX else os.O_RDONLY  # NFS needs a writable descriptor
        descriptor = os.open(
            self.path.with_name(mark + "-lock"), access | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o666
        )
        process = os.getpid()
        try:
            self._flock(descriptor, mode, wait)
            yield MarkFile(self.path.with_name(mark))
        finally:
            if os.getpid() == process:  # a child forked in the block shares the lock, and must not release it
                fcntl.flock(descriptor, fcntl.LOCK_UN)  # closing is not enough while such a child lives
            os.close(descriptor)

    def _flock(self, descriptor: int, mode: int, wait: float | timedelta | None) -> None:
        wait = math.inf if wait is None else time_left(wait, "wait")
        end = time.monotonic() + wait
        if _try_flock(descriptor, mode):
            return
        with warning_if_slow(self._name, f"another reader or writer of {self.path}"):
            if wait == math.inf:
                fcntl.flock(descriptor, mode)
                return
            while time.monotonic() < end:
                time.sleep(POLL_S)
                if _try_flock(descriptor, mode):
                    return
        raise FenceBusy(f"{self.path} after {wait} s")


def _try_flock(descriptor: int, mode: int) -> bool:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


class FileMarks:
    """Stores the middleware's marks as one file per lock, in a directory that all processes of a service share."""

    def __init__(self, folder: str | os.PathLike[str]) -> None:
        """Use an existing directory for the mark files."""
        self._folder = Path(folder)

    def check(self, name: str, token: int, *, shared: bool = False, slot: int | None = None) -> None:
        """Raise StaleToken if the token is below the lock's mark. Otherwise an exclusive token becomes the new mark."""
        file = hashlib.sha256(checked_name(name).encode()).hexdigest()  # a lock name may be too long for a file name
        FileFence(self._folder / file, name=name).check(token, shared=shared, slot=slot)
