"""Defines the interface that each backend of `distributed_lock` implements."""

from collections.abc import Mapping
from typing import Any, Protocol

PROBE_S = 3.0
"""A server has this long to respond before the next entry in the configuration is tried."""
TTL_S = 30.0
"""The default number of seconds that a lock lasts without renewal."""


class Unreachable(Exception):
    """The server did not answer; the message says why. The next entry is tried."""


class Refused(Exception):
    """The server is running but rejected this client. The message says why.

    The next entry is not tried, because locks there would not exclude the clients that this server accepts.
    """


class Hold(Protocol):
    """One hold of a lock, which is acquired once and released once. Holds exclude each other within a process too."""

    @property
    def token(self) -> int:
        """The fencing token, or 0 if the backend has none."""

    def acquire(self, wait: float) -> bool:
        """Waits up to `wait` seconds for the lock, which may be 0 or infinite.

        After False, nothing is held or queued.
        """

    def release(self) -> None:
        """Releases the lock, or raises LockLost if it was lost."""

    def abandon(self) -> None:
        """Cleans up after a failed or interrupted `acquire()` or `release()`, in the background if needed. It never
        raises.
        """


class Server(Protocol):
    """A backend that responded to the connection check, and on which locks can be taken."""

    @property
    def client(self) -> Any:
        """The backend's own client object, which `get_locking_client()` returns."""

    def hold(self, name: str, *, shared: bool) -> Hold:
        """Creates a hold for a lock name, without contacting the server."""

    def close(self) -> None:
        """Closes the connection to the backend. It is safe to call this twice."""


class Opening(Protocol):
    def __call__(self, config: Mapping[str, Any], /) -> Server:
        """Connects to a backend with the settings of one configuration entry.

        Raises Unreachable within a few times PROBE_S, Refused if the server rejects the client, or ValueError or
        TypeError for an invalid setting.
        """
