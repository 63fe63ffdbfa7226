"""Opens a connection to whichever address of a host completes its handshakes first (RFC 8305)."""

from collections.abc import Callable

from lockd_client._grpc.calls import NOT_ACCEPTED, Cause, ConnectionFailed, Status, cause_of_connect_error
from lockd_client._grpc.connection import Connection
from lockd_client._grpc.resolver import Address, Host

ATTEMPT_DELAY_S = 0.25
"""An address gets this much of a head start over the next one, and a lookup over the addresses that are known."""


class Dialer:
    """One round of attempts to connect to a host. GrpcCall `advance()` after every event, and by the time `due`."""

    def __init__(self, host: Host, connect: Callable[[Address], Connection], time: float) -> None:
        self.due = time + ATTEMPT_DELAY_S
        self._host = host
        self._connect = connect
        self._tried: list[Address] = []
        self._attempts: list[Connection] = []
        self._failures: list[tuple[Cause, str]] = []

    def advance(self, time: float) -> Connection | Status | None:
        """Returns the connection once one is ready, or a status once all addresses have failed."""
        for attempt in list(self._attempts):
            if attempt.protocol.is_ready and attempt.protocol.has_room:  # Otherwise calls could reconnect forever.
                self._attempts.remove(attempt)
                self.cancel()
                return attempt
            if attempt.protocol.is_draining:
                self._attempts.remove(attempt)
                self._failures.append(attempt.failure or (Cause.CLOSED, "the server closed the connection"))

        # The lookup's thread sets the addresses, and then clears this flag. If the flag were read after the addresses,
        # a lookup that ended in between would seem to have found none.
        is_resolving = self._host.is_resolving
        is_waiting = self._attempts or (is_resolving and not self._tried)
        if is_waiting and time < self.due:
            return None
        self.due = time + ATTEMPT_DELAY_S
        self._start_attempt()
        if self._attempts or (is_resolving and not self._tried):
            return None
        return self._failure()

    def cancel(self) -> None:
        for attempt in self._attempts:
            attempt.close()

    def _start_attempt(self) -> None:
        for address in self._host.addresses:
            if address in self._tried:
                continue
            self._tried.append(address)
            try:
                self._attempts.append(self._connect(address))
            except OSError as error:
                self._failures.append((cause_of_connect_error(error), error.strerror or str(error)))
            except ConnectionFailed as error:
                self._failures.append((error.cause, str(error)))
            else:
                return

    def _failure(self) -> Status:
        """Describes the failure that says most. Often a name also has an address at which nothing listens."""
        if not self._failures:
            details = f"DNS resolution failed for {self._host.name}: {self._host.error}"
            return Status("UNAVAILABLE", details, sent=False, cause=Cause.UNRESOLVED)
        cause, details = max(reversed(self._failures), key=lambda failure: failure[0] not in NOT_ACCEPTED)
        return Status("UNAVAILABLE", details, sent=False, cause=cause)
