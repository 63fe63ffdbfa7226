"""Defines the errors that a call can end with. All front ends share this list of reasons."""

from enum import Enum
from typing import Any, TypedDict, Unpack


class Reason(Enum):
    """Lists the reasons why a call can fail. Clients receive the name, and each front end maps it to a status code."""

    INVALID_ARGUMENT = "a field has an invalid value"
    ID_REUSED = "this request ID was already used for a different request"
    TOO_OLD = "the request expired: its not_after_ms has passed and its ID has no record, so it will not be run"
    ANSWERED = "the client has already acknowledged the answer to this request; nothing was done"
    CANCELLED = "the request was cancelled by its ID; nothing was done"
    NO_LEASE = "the hold has no lease to renew"
    IN_SESSION = "the hold belongs to a session: keep the session alive instead"
    SESSION_ENDED = "the session has ended and its locks were released; open a new session"
    WITHDRAWN = "the request was withdrawn because its call or its node went away; retry with a new request ID"
    SUPERSEDED = "a later attempt at the same request has replaced this call"
    COMPACTED = "this node no longer has the events since that revision: list the locks, then watch from now on"
    NO_LEADER = "no leader could be reached; nothing was done"
    NO_ANSWER = "the read timed out"
    OUTCOME_UNKNOWN = "the request may or may not have been done; retry with the same request ID"
    DEADLINE_REACHED = "the call's deadline passed while the request was waiting for the lock"
    LIMIT_REACHED = "a limit of this node was reached; nothing was done"
    NODE_FULL = "this node has no room for another call that waits: try another node; nothing was done"
    QUOTA_REACHED = "the request would exceed a quota; nothing was done"
    OLDER_NODES = "some nodes run an older lockd that does not support this: upgrade all nodes first; nothing was done"
    STOPPING = "this node is stopping; nothing was done"
    WAITS_ELSEWHERE = (
        "this node is stopping and the request is still waiting: retry on another node with the same request ID"
    )
    SECRET_IN_USE = "another access token has this secret; nothing was done"  # noqa: S105  # a message, not a password
    UNAUTHENTICATED = "the caller is not authenticated"
    PERMISSION_DENIED = "the caller is not allowed to do this; nothing was done"
    RECONNECT = "this node's certificates have changed: reconnect; nothing was done"
    CLUSTER_MISMATCH = "this node is not part of the cluster that the call is meant for; nothing was done"
    UNKNOWN_SERVICE = "this node has no service of that name"
    NOT_FOUND = "the requested object was not found"
    BUSY = "the object is busy; nothing was done"
    OUTAGE = "a dependency of this service is unavailable; retry with the same ID"
    INTERNAL = "internal error in lockd"


STATUSES = {
    Reason.INVALID_ARGUMENT: ("INVALID_ARGUMENT", 400),
    Reason.ID_REUSED: ("INVALID_ARGUMENT", 409),
    Reason.TOO_OLD: ("FAILED_PRECONDITION", 409),
    Reason.ANSWERED: ("FAILED_PRECONDITION", 409),
    Reason.CANCELLED: ("FAILED_PRECONDITION", 409),
    Reason.NO_LEASE: ("FAILED_PRECONDITION", 409),
    Reason.IN_SESSION: ("FAILED_PRECONDITION", 409),
    Reason.SESSION_ENDED: ("FAILED_PRECONDITION", 410),
    Reason.WITHDRAWN: ("ABORTED", 409),
    Reason.SUPERSEDED: ("ABORTED", 409),
    Reason.COMPACTED: ("OUT_OF_RANGE", 410),
    Reason.NO_LEADER: ("UNAVAILABLE", 503),
    Reason.NO_ANSWER: ("UNAVAILABLE", 504),
    Reason.OUTCOME_UNKNOWN: ("UNKNOWN", 504),
    Reason.DEADLINE_REACHED: ("DEADLINE_EXCEEDED", 504),
    Reason.LIMIT_REACHED: ("RESOURCE_EXHAUSTED", 429),
    Reason.NODE_FULL: ("UNAVAILABLE", 503),
    Reason.QUOTA_REACHED: ("RESOURCE_EXHAUSTED", 429),
    Reason.OLDER_NODES: ("FAILED_PRECONDITION", 409),
    Reason.STOPPING: ("UNAVAILABLE", 503),
    Reason.WAITS_ELSEWHERE: ("UNAVAILABLE", 503),
    Reason.SECRET_IN_USE: ("ALREADY_EXISTS", 409),
    Reason.UNAUTHENTICATED: ("UNAUTHENTICATED", 401),
    Reason.PERMISSION_DENIED: ("PERMISSION_DENIED", 403),
    Reason.RECONNECT: ("UNAVAILABLE", 503),
    Reason.CLUSTER_MISMATCH: ("UNAVAILABLE", 503),
    Reason.UNKNOWN_SERVICE: ("NOT_FOUND", 404),
    Reason.NOT_FOUND: ("NOT_FOUND", 404),
    Reason.BUSY: ("FAILED_PRECONDITION", 409),
    Reason.OUTAGE: ("UNAVAILABLE", 503),
    Reason.INTERNAL: ("INTERNAL", 500),
}
"""Maps each reason to the name of its gRPC status code, and to its HTTP status."""

THROTTLED = (Reason.LIMIT_REACHED, Reason.QUOTA_REACHED)
"""Errors with these reasons are sent after a short pause, to slow down callers that retry immediately."""
LIMIT_PAUSE_S = 0.05
"""The length of the pause before a THROTTLED error is sent, in seconds."""


class Facts(TypedDict, total=False):
    """Lists what a program can learn about an error besides its reason and its limit. See ErrorDetail."""

    field: str
    given: int
    least: int
    most: int
    required_role: str


class Refused(Exception):
    """The call ends with an error instead of an outcome."""

    def __init__(self, reason: Reason, message: str = "", *, limit: str = "", **facts: Unpack[Facts]) -> None:
        """Creates the error. `message` defaults to the reason's text, and `limit` names the limit that was reached, if
        any.
        """
        super().__init__(message or reason.value)
        self.reason, self.limit, self._facts = reason, limit, facts

    @property
    def detail(self) -> dict[str, Any]:
        """The fields of the error's ErrorDetail, which gRPC clients read instead of the message. It may be empty."""
        return {"limit": self.limit, **self._facts} if self.limit else {**self._facts}


def invalid(detail: str) -> Refused:
    return Refused(Reason.INVALID_ARGUMENT, detail)


def drop_traceback(error: BaseException | None) -> None:
    """Removes the tracebacks of an error that has been handled, and of the errors that led to it.

    An error that is stored, as in a future, forms a reference cycle with the frames that it has passed through. That
    would keep its call and its connection in memory until the next full collection, which can be weeks away.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__
