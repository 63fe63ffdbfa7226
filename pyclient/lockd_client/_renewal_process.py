"""This script is the renewal process. It waits until a lease of its parent is overdue, and ends with that parent.

It runs without the site packages, and imports the client only when it has to renew, so that it normally stays small.
Its input is a socket. The first message has two descriptors: the lease table (`_renewal/table.py`) and the parent's
status in /proc. Each later one has a client's number, and a file with its settings, which is empty once it has gone.
"""

import fcntl
import mmap
import os
import select
import socket
import sys
import time
from contextlib import suppress

TICK_S = 0.25
CLOCK_BOOTTIME = 7  # Some of conda's builds of Python do not name it.


def is_running(memory: int) -> bool:
    """Returns whether the parent still locks the table. No fork inherits that lock, and `exec` ends it."""
    try:
        fcntl.lockf(memory, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


def may_serve(status: int) -> bool:
    """Returns whether the parent is not stopped, and still has or can regain all privileges of this process."""
    with open("/proc/self/status", "rb") as file:
        own, parent = (
            dict(line.split(b":\t", 1) for line in text.split(b"\n") if b":\t" in line)
            for text in (file.read(), os.pread(status, 1 << 20, 0))
        )
    names = b"Uid", b"Gid", b"Groups", b"Seccomp"  # A process can switch between its real, effective and saved IDs.
    ours, theirs = ([set(each.get(name, b"").split(b"\t")[:3]) for name in names] for each in (own, parent))
    has_our_ids = all(map(set.issubset, ours, theirs, strict=False))
    has_more_capabilities = int(own[b"CapPrm"], 16) & ~int(parent[b"CapPrm"], 16)
    return has_our_ids and not has_more_capabilities and not parent[b"State"].startswith((b"T", b"t"))


def serve(channel: socket.socket, memory: int, status: int) -> None:
    table = mmap.mmap(memory, 0)
    numbers = memoryview(table).cast("d")
    settings: dict[int, bytes] = {}
    renewer, listed, soonest, pause = None, 0.0, 0.0, 0.0
    while is_running(memory):
        if select.select([channel], [], [], pause)[0]:
            client, files, _, _ = socket.recv_fds(channel, 32, 1)
            if not client:
                return
            with open(files[0], "rb") as file:
                settings[int(client)] = file.read()
            if not settings[int(client)]:
                del settings[int(client)]

        now = time.clock_gettime(CLOCK_BOOTTIME)
        if now >= soonest or numbers[0] != listed:  # Only a new lease can be overdue sooner than the last scan found.
            listed = numbers[0]
            times = numbers[2 : 2 + int(numbers[1])]
            soonest = min(times, default=float("inf"))
            is_needed = soonest <= now and may_serve(status)
            if is_needed and renewer is None:
                sys.path[:] = os.environ["PYTHONPATH"].split(os.pathsep)
                from lockd_client._renewer import Renewer

                renewer = Renewer(table, settings)
            if renewer is not None:
                renewer.renew([slot for slot, overdue in enumerate(times) if overdue <= now] if is_needed else [])
        pause = min(TICK_S, soonest - now) if soonest > now else TICK_S


def main() -> None:
    with open("/proc/thread-self/comm", "wb") as name:  # Unlike /proc/self/comm, this is writable after seteuid().
        name.write(b"lockd-renewal")
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        os.closerange(max(3, descriptor), descriptor + 1)  # These are the parent's inheritable ones.
    channel = socket.socket(fileno=0)
    _, files, _, _ = socket.recv_fds(channel, 32, 2)
    with suppress(ProcessLookupError):  # The parent has just ended.
        serve(channel, *files)
    os._exit(0)  # Exit handlers would wait for the calls in progress.


if __name__ == "__main__":
    main()
