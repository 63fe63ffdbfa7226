"""Loses or delays single operations on the stream between a client and a real node."""

from typing import Any

from lockd_client import AsyncLockdClient, LockdClient, now
from lockd_client._engine.operation import Link
from lockd_client.proto import lockd_pb2

INTERNAL = 13
"""The gRPC status code after which the client reports an unknown outcome without retrying."""


class Faults:
    """Intercepts a client's stream. Operations are selected by their field name, such as `convert`.

    Attributes:
        failing: The next result of each of these is replaced by an error, although the node has applied the request.
        dropping: The next request of each of these fails in the same way, but is kept in `dropped` instead of sent.
        withholding: The results of these are kept back until `deliver()` is called.
        results: The results that the node has sent.
    """

    def __init__(self, client: LockdClient | AsyncLockdClient) -> None:
        self.failing: set[str] = set()
        self.dropping: set[str] = set()
        self.withholding: set[str] = set()
        self.dropped: list[lockd_pb2.Operation] = []
        self.results: list[lockd_pb2.Result] = []
        self._withheld: list[tuple[Link, lockd_pb2.Result]] = []
        self._transport = client._transport
        with self._transport.locked_engine() as engine:
            self._received, self._take_outbox = engine.received, engine.take_outbox
            vars(engine).update(received=self._receive, take_outbox=self._send)

    def responses(self, field: str) -> list[Any]:
        return [getattr(result, field) for result in self.results if result.HasField(field)]

    def deliver(self, field: str = "") -> None:
        """Stops withholding results, and delivers those that were withheld, or only those of one operation."""
        with self._transport.locked_engine():
            self.withholding.clear()
            for link, result in list(self._withheld):
                if field in ("", result.WhichOneof("what")):
                    self._withheld.remove((link, result))
                    self._received(link, lockd_pb2.StreamResponse(results=[result]), now())

    def fail_withheld(self) -> None:
        """Stops withholding results, and delivers an error in place of each one that was withheld."""
        with self._transport.locked_engine():
            self._withheld = [(link, _error(result)) for link, result in self._withheld]
        self.deliver()

    def _send(self, link: Link, time: float) -> lockd_pb2.StreamRequest | None:
        request = self._take_outbox(link, time)
        for operation in request.operations if request else ():
            if (field := operation.WhichOneof("what")) in self.dropping:
                self.dropping.remove(field)
                self.dropped.append(lockd_pb2.Operation.FromString(operation.SerializeToString()))
                operation.status.SetInParent()
        return request

    def _receive(self, link: Link, response: lockd_pb2.StreamResponse, time: float) -> None:
        passed = lockd_pb2.StreamResponse(leader_address=response.leader_address)
        for result in response.results:
            field = result.WhichOneof("what")
            self.results.append(result)
            if field in self.failing or any(result.id == operation.id for operation in self.dropped):
                self.failing.discard(field)
                passed.results.append(_error(result))
            elif field in self.withholding:
                self._withheld.append((link, result))
            else:
                passed.results.append(result)
        self._received(link, passed, time)


def _error(result: lockd_pb2.Result) -> lockd_pb2.Result:
    return lockd_pb2.Result(id=result.id, error=lockd_pb2.Error(code=INTERNAL, message="injected"))


def renew_now(lock) -> None:
    """Makes a lock's next renewal due without advancing the clock."""
    with lock._transport.locked_engine() as engine:
        lease = lock._holding.lease
        lease.next_renewal = now()
        engine.leases.keep(lease)


def held(server, name):
    return [(holder.token, holder.mode) for holder in server.holders(name)]
