"""Finds and closes this process's sockets by peer address, because gRPC has no API to close one connection."""

import ipaddress
import os
import socket
from collections.abc import Container, Iterator
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import unquote

_OPEN_FILES = "/dev/fd"

EXAMINED_MAX = 500
"""Connections are counted exactly only up to this many open files, because examining each would delay calls."""


class Peer(NamedTuple):
    """Contains the address of the remote end of a connection."""

    host: str
    port: int


def peer_of(text: str) -> Peer | None:
    """Parses a gRPC peer string, such as `ipv4:10.0.0.1:40000` or `ipv6:%5B::1%5D:40000`. Other kinds give None."""
    kind, _, address = unquote(text).partition(":")
    host, _, port = address.rpartition(":")
    return _peer(host.strip("[]"), int(port)) if kind in ("ipv4", "ipv6") and port.isdecimal() else None


def connected(port: int) -> frozenset[Peer]:
    """Returns the remote addresses of all connections to this local port."""
    return frozenset(peer for peer, _ in _connections(port))


def count_connections(port: int, others: int) -> int:
    """Returns the number of connections to this local port, given the number of those to the other client ports.

    A large result also includes the few dozen files that the process has open for itself.
    """
    with suppress(OSError):  # some systems cannot list open files
        if (files := len(os.listdir(_OPEN_FILES))) > EXAMINED_MAX:
            return files - others
    return len(connected(port))


def disconnect(peers: Container[Peer], port: int) -> int:
    """Shuts down the connections from these peers to this local port, and returns how many there were."""
    count = 0
    for peer, descriptor in _connections(port):
        if peer in peers:
            count += _shut_down(descriptor, peer)
    return count


def _connections(port: int) -> Iterator[tuple[Peer, int]]:
    with suppress(OSError):  # some systems cannot list open files
        for name in os.listdir(_OPEN_FILES):
            found = _ends(int(name))
            if found and found[1] == port:
                yield found[0], int(name)


def _ends(descriptor: int) -> tuple[Peer, int] | None:
    """Returns the remote address and the local port of a file descriptor, or None if it is not a
    connected IP socket.
    """
    try:
        sock = socket.socket(fileno=descriptor)
    except OSError:  # not a socket
        return None
    try:
        if sock.family not in (socket.AF_INET, socket.AF_INET6):
            return None
        return _peer(*sock.getpeername()[:2]), sock.getsockname()[1]
    except OSError:  # a listening socket, or the peer has disconnected
        return None
    finally:
        sock.detach()


def _shut_down(descriptor: int, peer: Peer) -> bool:
    """Shuts down a socket if it is still connected to the peer, and returns whether it did.

    The descriptor may have been reused for another file, so the check and the shutdown use a duplicate, which cannot
    change.
    """
    with suppress(OSError):
        copy = os.dup(descriptor)
        try:
            found = _ends(copy)
            if found and found[0] == peer:
                sock = socket.socket(fileno=copy)
                try:
                    sock.shutdown(socket.SHUT_RDWR)
                finally:
                    sock.detach()
                return True
        finally:
            os.close(copy)
    return False


def _peer(host: str, port: int) -> Peer:
    """Normalizes a peer address, converting an IPv4-mapped IPv6 address to plain IPv4."""
    address = ipaddress.ip_address(host.partition("%")[0])
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return Peer(str(mapped or address), port)
