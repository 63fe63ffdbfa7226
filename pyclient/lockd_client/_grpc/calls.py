"""Defines the state of a gRPC call, and the status with which it ends."""

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

Metadata = Sequence[tuple[str, str]]

CODES = {
    0: "OK",
    1: "CANCELLED",
    2: "UNKNOWN",
    3: "INVALID_ARGUMENT",
    4: "DEADLINE_EXCEEDED",
    5: "NOT_FOUND",
    6: "ALREADY_EXISTS",
    7: "PERMISSION_DENIED",
    8: "RESOURCE_EXHAUSTED",
    9: "FAILED_PRECONDITION",
    10: "ABORTED",
    11: "OUT_OF_RANGE",
    12: "UNIMPLEMENTED",
    13: "INTERNAL",
    14: "UNAVAILABLE",
    15: "DATA_LOSS",
    16: "UNAUTHENTICATED",
}
"""The name of each gRPC status code, by number."""


class Cause(Enum):
    """The reason why a connection failed."""

    UNRESOLVED = auto()  # The host has no address.
    REFUSED = auto()  # Nothing listens on the port.
    UNREACHABLE = auto()  # The host did not accept a TCP connection, for any other reason.
    SILENT = auto()  # The server accepted the connection, but did not respond in time.
    CLOSED = auto()
    NOT_HTTP2 = auto()
    NOT_TLS = auto()
    WRONG_NAME = auto()
    EXPIRED = auto()
    NOT_YET_VALID = auto()
    UNTRUSTED = auto()
    TLS_FAILED = auto()  # The handshake failed for any other reason.
    FAULT = auto()  # The client's own code raised an unexpected exception.
    # `failure_of()` tells these apart from UNTRUSTED and CLOSED.
    WEAK_CERTIFICATE = auto()
    CLOSED_WITHOUT_CERTIFICATE = auto()  # The client uses TLS, but has no certificate of its own.
    CLOSED_WITH_CERTIFICATE = auto()


NOT_ACCEPTED = (Cause.REFUSED, Cause.UNREACHABLE)


def cause_of_connect_error(error: OSError) -> Cause:
    """Returns the cause of an error in opening a TCP connection."""
    return Cause.REFUSED if isinstance(error, ConnectionRefusedError) else Cause.UNREACHABLE


class ConnectionFailed(Exception):
    """A connection could not be opened, or can no longer be used."""

    def __init__(self, cause: Cause, details: str) -> None:
        super().__init__(details)
        self.cause = cause


@dataclass(frozen=True, slots=True)
class Status:
    """The outcome of a call.

    Attributes:
        code: The name of the gRPC status code.
        details: A message for people.
        trailers: The metadata with which the server ended the call.
        sent: False only if the server has certainly not processed the call.
        cause: Why no connection could be opened, or FAULT, if that ended the call.
    """

    code: str
    details: str = ""
    trailers: Mapping[bytes, bytes] = field(default_factory=dict)
    sent: bool = True
    cause: Cause | None = None

    @property
    def was_refused(self) -> bool:
        """Whether the call reached a server, which declined to process it."""
        return self.code == "UNAVAILABLE" and not self.sent and self.cause is None


def describe_fault(error: Exception) -> str:
    return f"the client itself failed with {error!r}"


class GrpcCall:
    """One gRPC call, which a channel carries.

    The channel calls `on_change` when a response has arrived, when the requests have been written after a delay, and
    when the call has ended. `deadline` is a time on the monotonic clock.
    """

    def __init__(self, path: str, metadata: Metadata, *, deadline: float = math.inf, is_unary: bool = False) -> None:
        self.path = path
        self.metadata = metadata
        self.deadline = deadline
        self.is_unary = is_unary
        self.on_change: Callable[[], object] | None = None
        self.responses: deque[bytes] = deque()
        self.status: Status | None = None

        self.stream_id = 0
        self.connection: object = None  # the one that it was started on
        self.has_headers = False
        self.was_refused = False  # A server has declined to process it once.
        self.outgoing = bytearray()  # It is kept until the server responds, in case the call must be sent again.
        self.written = 0  # how much of `outgoing` has been put into frames
        self.credit = 0  # what the server has added to the stream's send window, less what has been sent
        self.has_all_requests = False
        self.incoming = bytearray()  # the start of the next response
        self.unacknowledged = 0  # how much of the stream's receive window has been used

    @property
    def is_writable(self) -> bool:
        """Whether all requests so far have been written."""
        return self.written == len(self.outgoing)

    def add_request(self, message: bytes, *, is_last: bool) -> None:
        """Appends a message, behind its uncompressed flag and its length."""
        self.outgoing += len(message).to_bytes(5, "big")
        self.outgoing += message
        self.has_all_requests = is_last
