"""Reserves loopback ports for test servers.

A port is unused before its server starts, and again whenever a test stops that server. To keep other test processes
from choosing it meanwhile, each process locks one byte of a shared file for every port that it takes. The operating
system releases those locks when the process ends.
"""

import fcntl
import functools
import os
import random
import socket
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests import PROXY_VARIABLES

PORTS = range(12_000, 22_000)
"""The ports that servers may use. They lie below Linux's ephemeral range, so that no outgoing connection takes a
server's port while the server is down.
"""

_reserved: set[int] = set()
"""The ports that this process has taken. A file lock does not conflict with the other locks of its own process."""


def is_free(port: int) -> bool:
    """Returns whether a server could listen on this port now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def free_port(*, beside: int = 0, among: Sequence[int] = PORTS) -> int:
    """Returns a free port, and reserves it until this process ends. `port + beside` is reserved too."""
    first = random.randrange(len(among))
    for offset in range(len(among)):
        port = among[(first + offset) % len(among)]
        if all(_reserve(each) and is_free(each) for each in sorted({port, port + beside})):
            return port
    raise RuntimeError(f"every port from {among[0]} to {among[-1]} is in use or reserved by a running test process")


def _reserve(port: int) -> bool:
    if port in _reserved:
        return False
    file = _reservations()
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except BlockingIOError, PermissionError:  # POSIX allows either error for a lock that another process holds.
        return False
    _reserved.add(port)
    return True


@functools.cache
def _reservations() -> int:
    """Opens the shared file. It is never closed, because that would release all the locks of this process.

    In a user namespace every user has the id 0, so the first names may belong to other users.
    """
    path = Path(tempfile.gettempdir(), f"lockd-test-ports-{os.getuid()}")
    number = 0
    while True:
        try:
            return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        except PermissionError:
            if not path.exists():
                raise
        number += 1
        path = path.with_suffix(f".{number}")


def unreachable_proxy() -> dict[str, str]:
    """Returns environment variables that send all traffic to a proxy at a closed port."""
    proxies = dict.fromkeys(PROXY_VARIABLES, f"http://127.0.0.1:{free_port()}")
    return proxies | dict.fromkeys(("no_proxy", "NO_PROXY", "no_grpc_proxy"), "")
