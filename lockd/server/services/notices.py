"""Sends notices to the clients whose holds are being taken away, on the streams that they have open anyway.

A client names itself once on each stream. The request ID of a hold contains the same name, so this costs nothing for
each lock, and nothing while no lock is being taken away.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Protocol

from lockd.access.validation import CLIENT_BYTES, invalid
from lockd.machine.outcomes import Notice
from lockd.machine.tables import Client
from lockd.raft.api import ReplicaApi
from lockd.server.services.stall import stall_of
from lockd_client.proto import lockd_pb2 as pb

REVIEW_S = 0.5
"""At this interval, the node checks whether it has stalled, and repeats the notices that are still due."""
MISSED_MAX = 4096
"""The node remembers this many notices about ended holds, for clients that connect to it later."""


class Listener(Protocol):
    """A stream that can carry notices."""

    def push(self, message: pb.StreamResponse) -> None:
        """Queues a message for the client, without blocking."""


class Notices:
    """Tracks which client is on which of this node's streams, and delivers notices to them."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica
        self._clients: dict[Listener, Client] = {}
        self._listeners: dict[Client, list[Listener]] = {}
        self._missed: dict[Client, dict[int, pb.Notice]] = {}
        """The notices about each client's holds that others have ended lately, by fencing token."""
        self._missed_order: deque[tuple[Client, int]] = deque()
        self._warned: set[Listener] = set()
        """The streams that have been told of the present stall."""
        self._timer: asyncio.TimerHandle | None = None

    def listen(self, listener: Listener, identity: str, client: bytes) -> None:
        """Starts to send a client's notices on a stream. Raises Refused if the client's ID is malformed."""
        if len(client) != CLIENT_BYTES:
            raise invalid("client", f"has {len(client)} bytes; it must have {CLIENT_BYTES}")
        wanted, state = (identity, client), self._replica.state
        if self._clients.get(listener) == wanted:
            return
        self.forget(listener)
        self._clients[listener] = wanted
        self._listeners.setdefault(wanted, []).append(listener)
        self._timer = self._timer or asyncio.get_running_loop().call_later(REVIEW_S, self._review)
        if missed := list(self._missed.get(wanted, {}).values()):
            listener.push(pb.StreamResponse(notices=missed))
        stopping = (state.holds[token] for token in state.stopping)
        self.deliver(Notice.of(hold, has_ended=False) for hold in stopping if hold.key.client == client)

    def forget(self, listener: Listener) -> None:
        client = self._clients.pop(listener, None)
        if client is None:
            return
        self._warned.discard(listener)
        self._listeners[client].remove(listener)
        if not self._listeners[client]:
            del self._listeners[client]
        if self._timer and not self._clients:
            self._timer.cancel()
            self._timer = None

    def deliver(self, notices: Iterable[Notice]) -> None:
        """Sends each notice to the streams of its hold's client, if it has any on this node."""
        messages = defaultdict[Client, pb.StreamResponse](pb.StreamResponse)
        for notice in notices:
            hold = notice.hold
            if (client := (hold.key.caller, hold.key.client)) in self._listeners:
                messages[client].notices.append(self._message(notice))
            if notice.has_ended and hold.key.client:  # a stream that looks open may be dead
                self._remember(client, self._message(notice))
        for client, message in messages.items():
            for listener in self._listeners[client]:
                listener.push(message)

    def _remember(self, client: Client, notice: pb.Notice) -> None:
        missed = self._missed.setdefault(client, {})
        if notice.token not in missed:
            missed[notice.token] = notice
            self._missed_order.append((client, notice.token))
        if len(self._missed_order) > MISSED_MAX:
            oldest, token = self._missed_order.popleft()
            del self._missed[oldest][token]
            if not self._missed[oldest]:
                del self._missed[oldest]

    def _message(self, notice: Notice) -> pb.Notice:
        return pb.Notice(
            token=notice.hold.token,
            session_id=notice.hold.session,
            stop_ms=self._stop_ms(notice),
            reason=notice.reason,
            by=notice.by,
            by_identity=notice.by_identity,
        )

    def _stop_ms(self, notice: Notice) -> int:
        stop = notice.hold.stop
        if notice.has_ended or stop is None:
            return 0
        return max(0, stop.until_ms - self._replica.state.scalars.clock_ms) if stop.until_ms else -1

    def _review(self) -> None:
        """Repeats the notices of holders that must stop, which the node skips if it installs a snapshot."""
        self._timer = asyncio.get_running_loop().call_later(REVIEW_S, self._review)
        if stall_of(self._replica) is None:
            self._warned.clear()
            state = self._replica.state
            self.deliver(Notice.of(state.holds[token], has_ended=False) for token in state.stopping)
            return
        for listener in [listener for listener in self._clients if listener not in self._warned]:
            self._warned.add(listener)
            listener.push(pb.StreamResponse(stalled=True))
