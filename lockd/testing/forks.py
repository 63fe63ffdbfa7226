"""Lets a test fork while the node runs, or warns that its children can abort.

The node is a grpcio server, and grpcio's fork handlers close its connections in each child. With epoll, which is
grpcio's default on Linux, that often fails an assertion before the child has run any code. With poll() it does not.
Turning the handlers off would also save these children, but then those that use grpcio themselves would hang.

grpcio reads its settings once, when the process opens its first channel or server. If that was before the first node
started, only the user can choose poll().
"""

import logging
import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_SETTINGS = {
    "GRPC_POLL_STRATEGY": "poll",
    "GRPC_VERBOSITY": "ERROR",  # Otherwise the handlers print two lines at each fork.
}
_WATCHED_DESCRIPTOR = re.compile(r"^tfd: +(\d+)", re.MULTILINE)  # See proc_pid_fdinfo(5).

_unchecked_ports: list[int] = []
"""The running node's port, until the process first forks."""

log = logging.getLogger("lockd.testing")


@contextmanager
def fork_safe_settings() -> Iterator[None]:
    """Sets the variables that grpcio reads as it starts, unless the user has. Other programs do not inherit them."""
    missing = {name: value for name, value in _SETTINGS.items() if name not in os.environ}
    os.environ.update(missing)
    try:
        yield
    finally:
        for name in missing:
            os.environ.pop(name, None)


@contextmanager
def warning_at_unsafe_fork(port: int) -> Iterator[None]:
    """Logs a warning at the first fork during the `with` block, if the node on this port can abort the child."""
    _unchecked_ports.append(port)
    try:
        yield
    finally:
        _unchecked_ports.clear()


def _check_fork() -> None:
    try:
        port = _unchecked_ports.pop()
    except IndexError:
        return

    has_handlers = os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "1").lower() not in ("0", "false", "no")
    if has_handlers and port in _ports_watched_by_epoll():
        log.warning(
            "Forked children can abort in gRPC while InProcessLockd is open, because grpcio was already set up with "
            "epoll. Run the tests with the environment variable GRPC_POLL_STRATEGY=poll, or start the children with "
            "multiprocessing's 'spawn' method."
        )


def _ports_watched_by_epoll() -> Iterator[int]:
    """Yields the local ports of the sockets in this process's epoll sets. Only Linux has any."""
    for path in Path("/proc/self/fdinfo").glob("*"):
        with suppress(OSError):  # Another thread has closed the descriptor.
            for descriptor in _WATCHED_DESCRIPTOR.findall(path.read_text()):
                yield _local_port(int(descriptor))


def _local_port(descriptor: int) -> int:
    """Returns the port to which a descriptor is bound, or 0 if it is not an internet socket."""
    with suppress(OSError):
        borrowed = socket.socket(fileno=descriptor)
        try:
            if borrowed.family in (socket.AF_INET, socket.AF_INET6):
                return int(borrowed.getsockname()[1])
        finally:
            borrowed.detach()
    return 0


os.register_at_fork(before=_check_fork)
