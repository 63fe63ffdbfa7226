"""Paces the attempts to lock a SQLite file that other programs are reading.

An attempt that waits keeps new readers out, which is the only way to get a turn among reads that overlap. But it also
fails readers that have no busy timeout, and achieves nothing while a slow query is running. So once such an attempt has
failed, the next ones do not wait until there is reason to hope that the query has ended.
"""

import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

ATTEMPT_S = 3.0  # An attempt waits this long for the file's readers, and holds up new ones meanwhile.
PAUSE_S = 0.5  # Those get their turn between two attempts.
UNSEEN_READER_S = 60.0  # The time between two attempts that wait doubles up to this, if the slow reader is unknown.
SEEN_READER_S = 600.0  # A process that seems to be reading all the time may have gone on to short reads.

_LOCKS = Path("/proc/locks")
_SHARED_FIRST = str(0x4000_0002)  # A reader locks the file from this byte on.


def timeouts(check: Callable[[], None], readers: Callable[[], frozenset[str]] = frozenset) -> Iterator[float]:
    """Yields the seconds that each attempt may wait, with a pause and a call of `check` before all but the first."""
    interval = ATTEMPT_S
    while True:
        yield ATTEMPT_S
        slow = readers()  # All others have just been kept out.
        interval = min(2 * interval, UNSEEN_READER_S)
        until = time.monotonic() + (SEEN_READER_S if slow else interval)
        while True:
            check()
            time.sleep(PAUSE_S)
            if time.monotonic() >= until or (slow and not slow <= readers()):
                break
            yield 0


def readers_of(path: str) -> frozenset[str]:
    """Returns the IDs of the processes that are reading a file which is not in WAL mode.

    Only Linux shows them, and not those on other hosts or in other containers. Asking with fcntl() would take a
    descriptor, and closing that would release the locks that this process has on the file.
    """
    try:
        inode, lines = os.stat(path).st_ino, _LOCKS.read_text().splitlines()
    except OSError:
        return frozenset()
    # A line ends in: READ PID MAJOR:MINOR:INODE FIRST LAST. On some file systems, stat() reports another device.
    locks = (line.split()[-5:] for line in lines)
    return frozenset(
        pid
        for kind, pid, file, first, _ in locks
        if (kind, first) == ("READ", _SHARED_FIRST) and file.endswith(f":{inode}")
    )
