"""Resolves the host names in a node's configuration."""

import socket
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from lockd.config.values import ConfigError

_Address = tuple[int, Any]
"""A pair of an address family and a socket address, as getaddrinfo() returns them."""


class UnresolvedHost(ConfigError):
    """A name that the node needs in order to start does not resolve. It may resolve later, for example after boot."""


class HostLookups:
    """Looks each host up only once, because a lookup takes 5 s or more while a name server is down."""

    def __init__(self) -> None:
        self._found: dict[str, list[_Address]] = {}
        self._failures: dict[str, str] = {}

    def prefetch(self, hosts: Iterable[str]) -> None:
        """Looks up the hosts in parallel, and caches the results."""
        wanted = set(hosts)
        with ThreadPoolExecutor(max(1, len(wanted))) as pool:
            list(pool.map(self._look_up, wanted))

    def addresses(self, host: str) -> list[str]:
        """Returns the IP addresses of the host. The list is empty if the name does not resolve."""
        return [str(address[0]) for _, address in self._look_up(host)]

    def is_local(self, host: str) -> bool:
        """Returns whether the host has an address of this machine, which is one that a socket can bind to."""
        return any(_can_bind(family, address) for family, address in self._look_up(host))

    def failure(self, host: str) -> str:
        """Returns the resolver's reason why the name does not resolve, or an empty string if it resolves."""
        self._look_up(host)
        return self._failures.get(host, "")

    def require(self, hosts: Iterable[str], field: str, source: str) -> None:
        """Checks that all the host names resolve, and raises UnresolvedHost otherwise."""
        failed = [f"{host} ({reason})" for host in dict.fromkeys(hosts) if (reason := self.failure(host))]
        if failed:
            raise UnresolvedHost(field, f"cannot resolve {', '.join(failed)}", source)

    def _look_up(self, host: str) -> list[_Address]:
        if host not in self._found:
            found = []
            try:
                found = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)
            except OSError as error:
                self._failures[host] = error.strerror or str(error)
            except UnicodeError:
                self._failures[host] = "not a valid host name"
            self._found[host] = [(family, address) for family, _, _, _, address in found]
        return self._found[host]


def _can_bind(family: int, address: Any) -> bool:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True
