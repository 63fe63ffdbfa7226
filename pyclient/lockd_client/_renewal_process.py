"""This script is the renewal process. It waits until a lease of its parent is overdue, and ends with that parent.

It runs without the site packages, and imports the client only once a hold has lasted, so that it normally stays small.
Its input is a socket. The first message has the parent's release and two descriptors: the lease table
(`_renewal/table.py`) and the parent's status in /proc. Each later one has a client's number, and a file with its
settings, which is empty once it has gone.

If it cannot serve, it exits. The parent quotes the last line of its standard error when it explains a loss.
"""

import fcntl
import gc
import importlib
import math
import mmap
import os
import select
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress

TYPE_CHECKING = False  # Importing `typing` would slow the start.
if TYPE_CHECKING:
    from lockd_client._renewer import Renewer

TICK_S = 0.25
CLOCK_BOOTTIME = 7  # Some of conda's builds of Python do not name it.


def is_running(memory: int) -> bool:
    """Returns whether the parent still locks the table. No fork inherits that lock, and `exec` ends it."""
    try:
        fcntl.lockf(memory, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


def check_privileges(status: int) -> None:
    """Exits unless the parent still has or can regain all privileges of this process."""
    with open("/proc/self/status", "rb") as file:
        own, parent = (
            dict(line.split(b":\t", 1) for line in text.split(b"\n") if b":\t" in line)
            for text in (file.read(), os.pread(status, 1 << 20, 0))
        )
    names = b"Uid", b"Gid", b"Groups", b"Seccomp"  # A process can switch between its real, effective and saved IDs.
    ours, theirs = ([set(each.get(name, b"").split(b"\t")[:3]) for name in names] for each in (own, parent))
    has_our_ids = all(map(set.issubset, ours, theirs, strict=False))
    has_more_capabilities = int(own[b"CapPrm"], 16) & ~int(parent[b"CapPrm"], 16)
    if not has_our_ids or has_more_capabilities:
        sys.exit("the program has given up privileges, as with setuid(), since it took the lock")


def is_stopped(status: int) -> bool:
    return os.pread(status, 1 << 20, 0).partition(b"\nState:\t")[2].startswith((b"T", b"t"))


def check_release(release: str) -> None:
    """Exits unless the files of the client, which can be replaced at any time, are those of the parent's release."""
    sys.modules.pop(name := "lockd_client._renewal.header", None)
    if (installed := importlib.import_module(name).RELEASE) != release:
        sys.exit(f"lockd-client {installed} has been installed over the program's {release}, so restart the program")


def load_renewer(
    release: str, table: mmap.mmap, settings: dict[int, bytes], overdue: Callable[[], list[int]]
) -> Renewer:
    sys.path[:] = os.environ["PYTHONPATH"].split(os.pathsep)
    gc.disable()  # Looking for garbage among the modules, now or later, would add a quarter to the time.
    try:
        from lockd_client._renewal.stopgap import Stopgap
    finally:
        check_release(release)
    sys.meta_path.insert(0, stopgap := Stopgap(table, settings, overdue))
    try:
        from lockd_client._renewer import Renewer
    finally:
        sys.meta_path.remove(stopgap)
        check_release(release)
    gc.freeze()
    gc.enable()
    importlib.import_module("logging").disable()  # Nobody would read the warnings, which would pile up in memory.
    return Renewer(table, settings)


def serve(channel: socket.socket, release: str, memory: int, status: int) -> None:
    from lockd_client._renewal.header import Header

    table = mmap.mmap(memory, 0)
    header = Header(table)

    def overdue() -> list[int]:
        """Returns the slots that need a call, or none while the parent is stopped. Exits if that has ended."""
        if not is_running(memory):
            os._exit(0)
        now = time.clock_gettime(CLOCK_BOOTTIME)
        slots = [slot for slot, at in enumerate(header.overdue_at[: header.slots_used]) if at <= now]
        if not slots or is_stopped(status):
            return []
        check_privileges(status)
        return slots

    settings: dict[int, bytes] = {}
    renewer, serial, soonest, pause = None, 0, 0.0, 0.0
    while is_running(memory):
        if select.select([channel], [], [], pause)[0]:
            client, files, _, _ = socket.recv_fds(channel, 32, 1)
            if not client:
                return
            with open(files[0], "rb") as file:
                settings[int(client)] = file.read()
            if not settings[int(client)]:
                del settings[int(client)]
            pause = 0.0
            continue  # The stopgap knows only the settings that have been read before the import.

        now = time.clock_gettime(CLOCK_BOOTTIME)
        if soonest <= now or header.last_serial != serial:  # Only a new entry can be overdue before `soonest`.
            serial = header.last_serial
            soonest = min(header.overdue_at[: header.slots_used], default=math.inf)
        if renewer is None and min([soonest, *header.prepare_at[: header.slots_used]]) <= now:
            check_privileges(status)
            renewer = load_renewer(release, table, settings, overdue)
            header.ready_at = now = time.clock_gettime(CLOCK_BOOTTIME)
        if renewer is not None:
            renewer.serve(overdue() if soonest <= now else [])
        pause = min(TICK_S, soonest - now) if soonest > now else TICK_S


def main() -> None:
    with open("/proc/thread-self/comm", "wb") as name:  # Unlike /proc/self/comm, this is writable after seteuid().
        name.write(b"lockd-renewal")
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        os.closerange(max(3, descriptor), descriptor + 1)  # These are the parent's inheritable ones.
    channel = socket.socket(fileno=0)
    release, files, _, _ = socket.recv_fds(channel, 64, 2)
    sys.path.append(os.path.dirname(os.path.dirname(__file__)))
    check_release(release.decode())
    with suppress(ProcessLookupError):  # The parent has just ended.
        serve(channel, release.decode(), *files)
    os._exit(0)  # Exit handlers would wait for the calls in progress.


if __name__ == "__main__":
    main()
