"""Finds the addresses of a host without blocking the caller.

`getaddrinfo()` can take many seconds, so each lookup has a thread of its own. All clients of the process share the
lookups of a name, and remember its last addresses for times when the name servers are slow or down.
"""

import encodings.idna  # noqa: F401  # A child that is forked during its import by a lookup could never use it.
import ipaddress
import math
import socket
from collections.abc import Callable
from itertools import chain, zip_longest
from typing import Any

from lockd_client._runtime import greenlets, process
from lockd_client._runtime.process import monotonic

Address = tuple[int, Any]
"""An address family, with an argument for `socket.connect()`."""

FRESH_S = 1.0
"""The minimum time between two lookups of a name."""


class Host:
    """The addresses of one host and port. It is thread-safe."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self.addresses = _literal(name, port)
        """The last addresses that were found. They stay even if the name vanishes, so that locks can be renewed."""
        self.error = ""
        self.is_resolving = False
        self._port = port
        self._fresh_until = math.inf if self.addresses else -math.inf
        self._mutex = greenlets.threads().RLock()
        self._waiters: set[Callable[[], object]] = set()

    def refresh(self, on_done: Callable[[], object]) -> None:
        """Starts a lookup, unless one is running or has just ended. Another thread calls `on_done` at its end."""
        with self._mutex:
            if monotonic() < self._fresh_until:
                return
            self._waiters.add(on_done)
            if self.is_resolving:
                return
            self.is_resolving = True
        try:
            greenlets.start_thread(self._resolve, "lockd-resolver")
        except RuntimeError as error:  # The process has reached its thread limit.
            self.error = str(error)
            self._finish()

    def _resolve(self) -> None:
        try:
            found = greenlets.sockets().getaddrinfo(self.name, self._port, socket.AF_UNSPEC, socket.SOCK_STREAM)
            self.addresses = _alternating([(family, address) for family, _, _, _, address in found])
        except (OSError, UnicodeError) as error:
            self.error = getattr(error, "strerror", None) or str(error)
            if self.name.lower().rstrip(".").split(".")[-1] == "localhost":  # Not every resolver follows RFC 6761.
                self.addresses = _literal("::1", self._port) + _literal("127.0.0.1", self._port)
        finally:
            self._finish()

    def _finish(self) -> None:
        with self._mutex:
            self._fresh_until = monotonic() + FRESH_S
            self.is_resolving = False
            waiters = self._waiters
            self._waiters = set()
        for on_done in waiters:
            on_done()


_HOSTS: dict[tuple[str, int], Host] = {}
process.after_fork(_HOSTS.clear)  # A child has none of the parent's threads.


def host_of(name: str, port: int) -> Host:
    return _HOSTS.get((name, port)) or _HOSTS.setdefault((name, port), Host(name, port))


def _literal(name: str, port: int) -> list[Address]:
    """Returns the address if `name` is one. An address with an IPv6 zone needs a lookup, like a name."""
    try:
        family = socket.AF_INET6 if ipaddress.ip_address(name).version == 6 else socket.AF_INET
    except ValueError:
        return []
    return [] if "%" in name else [(family, (name, port))]


def _alternating(addresses: list[Address]) -> list[Address]:
    """Orders addresses so that their families take turns, in case one is unreachable (RFC 8305, section 4)."""
    unique = list(dict.fromkeys(addresses))
    preferred = [address for address in unique if address[0] == unique[0][0]]
    others = [address for address in unique if address[0] != unique[0][0]]
    return [address for address in chain.from_iterable(zip_longest(preferred, others)) if address]
