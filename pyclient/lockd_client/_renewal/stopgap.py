"""Renews overdue leases while the renewal process is importing the client, which can take longer than a TTL.

That happens if dozens of busy workers share a core. This module needs less than half of the import, because the program
has prepared the start of each call. It only makes plain renewals, one at a time, and leaves all failures to the client.
"""

import encodings.idna  # noqa: F401  # A lookup would import it in the middle of another import.
import mmap
import pickle
import socket
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from lockd_client._grpc.calls import ConnectionFailed
from lockd_client._grpc.flow import DATA, END_STREAM, FRAME_HEADER
from lockd_client._renewal.table import Entry, Reply, Table
from lockd_client.clock import deadline_of, system_readings
from lockd_client.proto import lockd_pb2

if TYPE_CHECKING:
    from lockd_client._grpc.tls import Pem

PAUSE_S = 0.5
"""The import gets at least this long before each renewal, so on most hosts it ends before the first."""
SILENCE_S = 2.0
"""A node is skipped after this much silence, or after a tenth of the TTL if that is shorter."""

_PREFIX_BYTES = 5


class Route(NamedTuple):
    """A node's address, and the bytes that open a connection to it and start a Renew or KeepAlive call."""

    host: str
    port: int
    pem: "Pem | None"
    renew: bytes
    keep_alive: bytes


class Stopgap:
    """A finder for `sys.meta_path` that finds no module, but gets a turn before each one is imported.

    A thread would have to wait for the GIL after each system call, which is too slow on such a core. `overdue` returns
    the slots that may be served now.
    """

    def __init__(self, memory: mmap.mmap, settings: Mapping[int, bytes], overdue: Callable[[], list[int]]) -> None:
        self._table, self._overdue = Table(memory), overdue
        self._routes: dict[int, Sequence[Route]] = {
            client: pickle.loads(pickle.loads(each)[0])  # noqa: S301  # from the parent
            for client, each in settings.items()
        }
        self._failures: Counter[int] = Counter()  # by slot
        self._moves: Counter[int] = Counter()  # by client
        self._next_turn = system_readings()[0] + PAUSE_S

    def find_spec(self, *_: object) -> None:
        """Renews the lease that has failed least often, if one is due."""
        if system_readings()[0] < self._next_turn:
            return
        for slot in sorted(self._overdue(), key=self._failures.__getitem__):
            if self._is_due(slot, entry := self._table.entry(slot)):
                if not self._renew(slot, entry):
                    self._failures[slot] += 1
                    self._moves[entry.client] += 1
                break
        self._next_turn = system_readings()[0] + PAUSE_S

    def _is_due(self, slot: int, entry: Entry) -> bool:
        time = system_readings()[0]
        is_lease = bool(self._routes.get(entry.client)) and not entry.request_sequence
        return is_lease and time < entry.progress_ends and self._table.left_if_due(slot, entry, time) > 0

    def _renew(self, slot: int, entry: Entry) -> bool:
        """Renews a lease, and returns whether that has worked. Each failure moves its client on to the next node."""
        routes = self._routes[entry.client]
        route, readings = routes[self._moves[entry.client] % len(routes)], system_readings()
        timeout = min(SILENCE_S, entry.ttl / 10)
        with (
            suppress(OSError, UnicodeError, ConnectionFailed, DecodeError),
            socket.create_connection((route.host, route.port), timeout) as raw,
            route.pem.wrap(raw, route.host) if route.pem else raw as connection,
        ):
            if slot not in self._overdue() or self._table.entry(slot) != entry or not self._is_due(slot, entry):
                return False  # The program has left the hold meanwhile, or has stopped working.
            if (left := deadline_of(0.0, _remaining_ms(connection, route, entry) / 1000)) > 0:
                last = self._table.reply(slot, entry.serial)
                number = last.number + 1 if last else 0
                self._table.write_reply(slot, Reply(entry.serial, number, entry.token, left, readings[0], readings[1]))
                return True
        return False


def _remaining_ms(connection: socket.socket, route: Route, entry: Entry) -> int:
    """Returns the new length of a lease, or 0 if it was not renewed or a hold has been taken from it."""
    if entry.session_id:
        request = lockd_pb2.KeepAliveRequest(session_id=entry.session_id).SerializeToString()
        session = lockd_pb2.KeepAliveResponse.FromString(_call(connection, route.keep_alive, request))
        return session.lease_remaining_ms if session.taken[-1:] in ([], [entry.token]) else 0
    request = lockd_pb2.RenewRequest(token=entry.token, ttl_ms=round(entry.ttl * 1000)).SerializeToString()
    lease = lockd_pb2.RenewResponse.FromString(_call(connection, route.renew, request))
    return lease.lease_remaining_ms if lease.outcome == lockd_pb2.RENEWED else 0


def _call(connection: socket.socket, opening: bytes, request: bytes) -> bytes:
    """Sends a request, and returns its response. That is empty unless it has arrived in one plain frame."""
    data = len(request).to_bytes(_PREFIX_BYTES) + request
    connection.sendall(opening + FRAME_HEADER.pack(len(data) << 8 | DATA, END_STREAM, 1) + data)
    with connection.makefile("rb") as frames:
        while len(header := frames.read(FRAME_HEADER.size)) == FRAME_HEADER.size:
            length_and_kind, flags, stream_id = FRAME_HEADER.unpack(header)
            payload = frames.read(length_and_kind >> 8)
            if length_and_kind & 0xFF == DATA:
                prefix, response = payload[:_PREFIX_BYTES], payload[_PREFIX_BYTES:]
                return response if not flags and int.from_bytes(prefix) == len(response) else b""
            if stream_id and flags & END_STREAM:
                break
    return b""
