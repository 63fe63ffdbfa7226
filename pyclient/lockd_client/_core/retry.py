"""Which node to ask next, and what a failed attempt means. Pure: time and chance are arguments, nothing is sent here.

An attempt that failed leaves one of two states behind: certainly nothing was done, or nobody knows. Whether the call
may go out again depends on that and on the call (Repeat); what is raised in the end depends on whether any attempt
left the second state.
"""

import math
from dataclasses import dataclass
from enum import Enum, auto

from lockd_client._rpc.arguments import restate
from lockd_client.errors import (
    CallFailed,
    InvalidArgument,
    LimitReached,
    LockdError,
    OutcomeUnknown,
    PermissionDenied,
    RequestTooOld,
    SessionLost,
    Unauthenticated,
    Unavailable,
)
from lockd_client.values import RequestId

ATTEMPT_S = 2.5  # a node that hangs costs this much of the timeout
ATTEMPT_MIN_S = 0.1  # what is left of the timeout and less than this is not used: it would only leave doubt behind
REFUSED_PAUSE_S = 2.0  # before what nobody waits for is asked again, where the caller was refused

CODES = dict(
    enumerate(
        (
            "OK",
            "CANCELLED",
            "UNKNOWN",
            "INVALID_ARGUMENT",
            "DEADLINE_EXCEEDED",
            "NOT_FOUND",
            "ALREADY_EXISTS",
            "PERMISSION_DENIED",
            "RESOURCE_EXHAUSTED",
            "FAILED_PRECONDITION",
            "ABORTED",
            "OUT_OF_RANGE",
            "UNIMPLEMENTED",
            "INTERNAL",
            "UNAVAILABLE",
            "DATA_LOSS",
            "UNAUTHENTICATED",
        )
    )
)
"""gRPC's codes by their numbers."""

WITHDRAWN = "WITHDRAWN"  # the reason of a wait that ended with its node, or with its call; nothing is held
RECONNECT = "RECONNECT"  # the reason of a node that is to be asked again, by another connection
NO_LEADER = "NO_LEADER"  # the reason of a node that reaches no leader
MISMATCH = "CLUSTER_MISMATCH"  # the reason of a node that belongs to another cluster than the client
_NO_EFFECT = frozenset({NO_LEADER, "STOPPING", RECONNECT, MISMATCH})  # by these a node says that nothing was done


class Repeat(Enum):
    READ = auto()  # changes nothing
    SAFE = auto()  # acts once however often it is sent: it carries an id, or is idempotent
    ONCE = auto()  # sent again only where it certainly was not carried out


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """code: gRPC's name for it. sent: False only where the call certainly never left this process. patience: seconds
    after which the endpoint, if it goes on failing so, will not answer this client: 0 where it says at once that the
    two do not fit together. spoilt: whether the connection is of no further use, whatever the node is. is_silence:
    whether nothing at all came back by the connection, which may be dead while the node is well.
    """

    endpoint: str
    code: str
    reason: str = ""
    details: str = ""
    sent: bool = True
    patience: float = math.inf
    is_unusable: bool = False
    is_unresponsive: bool = False

    @property
    def from_node(self) -> bool:
        """False where the connection broke, or time ran out, before the node said anything."""
        return bool(self.reason) or self.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")

    @property
    def is_refusal(self) -> bool:
        """Whether the node would refuse the same call again."""
        return _verdict(self) is _Verdict.REFUSED

    @property
    def may_clear_up(self) -> bool:
        """Whether a refusal may end by itself: that of a limit, or of credentials. Who can wait asks again."""
        return self.is_refusal and self.code in ("RESOURCE_EXHAUSTED", "UNAUTHENTICATED", "PERMISSION_DENIED")

    def for_calls_in_flight(self) -> "Failure":
        """Of the calls that were in flight on a stream when it ended so, or was left."""
        details = f"{self.reason or self.code}: {self.details}"
        return Failure(endpoint=self.endpoint, code="CANCELLED", details=details)

    def __str__(self) -> str:
        word = self.reason if self.reason and self.reason != self.code else self.code
        return f"{self.endpoint}: {word}: {self.details}" if self.details else f"{self.endpoint}: {word}"


class _Verdict(Enum):
    NO_EFFECT = auto()  # nothing was done; ask again
    UNKNOWN = auto()  # it may have been done; asking again may tell
    REFUSED = auto()  # nothing was done; asking again gives the same
    BROKEN = auto()  # it may have been done; asking again gives the same


_KINDS: dict[str, type[LockdError]] = {
    "INVALID_ARGUMENT": InvalidArgument,
    "RESOURCE_EXHAUSTED": LimitReached,
    "PERMISSION_DENIED": PermissionDenied,
    "UNAUTHENTICATED": Unauthenticated,
}

_REASONS: dict[str, type[LockdError]] = {
    "TOO_OLD": RequestTooOld,
    "ANSWERED": RequestTooOld,
    "SESSION_ENDED": SessionLost,
}

_FINAL = frozenset({*_REASONS, WITHDRAWN, "CANCELLED", "INVALID_ARGUMENT", "ID_REUSED", "QUOTA_REACHED"})
"""Reasons that say, whatever the attempts before did, that this request holds nothing and never will."""


def _verdict(failure: Failure) -> _Verdict:
    if not failure.sent:
        return _Verdict.NO_EFFECT
    if failure.reason == "OUTCOME_UNKNOWN":
        return _Verdict.UNKNOWN
    if failure.reason in _FINAL:
        return _Verdict.REFUSED
    match failure.code:
        case "UNAVAILABLE" | "ABORTED":
            # A node gives a reason; without one, gRPC itself says that a connection broke.
            return _Verdict.NO_EFFECT if failure.reason in _NO_EFFECT else _Verdict.UNKNOWN
        case "DEADLINE_EXCEEDED" | "CANCELLED":
            return _Verdict.UNKNOWN
        case "UNKNOWN" | "INTERNAL" | "DATA_LOSS":
            return _Verdict.BROKEN
        case _:
            return _Verdict.REFUSED


class AttemptLog:
    """Whether a call may have been carried out, as its failed attempts tell."""

    def __init__(self, repeat: Repeat, *, request: RequestId | None = None, in_doubt: bool = False) -> None:
        """request: what OutcomeUnknown is to carry. in_doubt: a call before this one may have carried it out."""
        self.request = request
        self.in_doubt = in_doubt
        self._repeat = repeat
        self._last: Failure | None = None
        self._tried: list[str] = []

    @property
    def is_untried(self) -> bool:
        return self._last is None

    def failed(self, failure: Failure) -> LockdError | None:
        """What to raise now; None to go on."""
        self._last = failure
        if failure.endpoint not in self._tried:
            self._tried.append(failure.endpoint)
        verdict = _verdict(failure)
        if verdict is _Verdict.REFUSED:
            return self._refusal(failure)
        in_doubt = verdict in (_Verdict.UNKNOWN, _Verdict.BROKEN)
        self.in_doubt |= in_doubt and self._repeat is not Repeat.READ
        if verdict is _Verdict.BROKEN:
            return self._outcome_unknown() if self.in_doubt else self._error(CallFailed, failure)
        if in_doubt and self._repeat is Repeat.ONCE:
            return self._outcome_unknown()
        return None

    def exhausted(self) -> LockdError:
        """What to raise when the time, or the nodes, have run out."""
        if self.in_doubt:
            return self._outcome_unknown()
        reason = self._last.reason if self._last else ""
        return Unavailable(self._last_error(), reason=reason, endpoints=self._tried)

    def _refusal(self, failure: Failure) -> LockdError:
        is_final = failure.reason in _FINAL or failure.code == "INVALID_ARGUMENT"
        if self.in_doubt and not is_final:  # an attempt before may have been carried out all the same
            return self._outcome_unknown()
        return self._error(_REASONS.get(failure.reason) or _KINDS.get(failure.code, CallFailed), failure)

    def _outcome_unknown(self) -> LockdError:
        return OutcomeUnknown(self._last_error(), endpoints=self._tried, request=self.request)

    def _error(self, kind: type[LockdError], failure: Failure) -> LockdError:
        error = kind(str(failure), reason=failure.reason or failure.code, endpoints=self._tried)
        if isinstance(error, InvalidArgument):
            restate(error, failure.details)
        return error

    def _last_error(self) -> str:
        return str(self._last) if self._last else "the timeout expired before the first attempt"
