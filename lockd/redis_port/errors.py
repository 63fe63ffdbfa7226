"""Defines the errors that Redis clients receive."""

from lockd.access.redis_refusals import Cause
from lockd.serving.errors import Reason, Refused

SHOWN_BYTES = 64

PURPOSE = "this is lockd, which serves only locks on this port"

DISCONNECTED = "the client has closed the connection"

UNKNOWN_COMMAND, SYNTAX_ERROR = "ERR unknown command", "ERR syntax error"
"""Redis 7 refuses newer commands and options with these words. Libraries look for them, and fall back to scripts."""

_CODES = {
    Reason.UNAUTHENTICATED: "NOAUTH",
    Reason.PERMISSION_DENIED: "NOPERM",
    Reason.LIMIT_REACHED: "TRYAGAIN",
    Reason.QUOTA_REACHED: "TRYAGAIN",
    Reason.BUSY: "TRYAGAIN",
    Reason.NO_ANSWER: "TRYAGAIN",
    Reason.INTERNAL: "UNCERTAIN",
    Reason.NO_LEADER: "READONLY",
    Reason.STOPPING: "READONLY",
}
"""Clients act on the first word of an error. READONLY makes them ask Sentinel for another master.

No lock command fails with ERR, because phpredis turns that into `false`, which also means that a lock is taken.
"""

_CAUSES = {
    Reason.INVALID_ARGUMENT: Cause.INVALID,
    Reason.UNAUTHENTICATED: Cause.DENIED,
    Reason.PERMISSION_DENIED: Cause.DENIED,
    Reason.BUSY: Cause.DELAYED,
    Reason.CANCELLED: Cause.DELAYED,
}
"""The other reasons are limits and failures of the cluster, which have checks and alerts of their own."""

NODE_FAILURES = (Reason.NO_LEADER, Reason.STOPPING, Reason.NO_ANSWER, Reason.OUTCOME_UNKNOWN)
"""After these errors the connection is closed, so that the client looks for a node that works."""


class RedisError(Exception):
    """A command fails with this error. `code` is the first word of the reply.

    `cause` is what operators are told. It is None if the error is harmless, or reaches them in another way.
    """

    def __init__(self, message: str, code: str = "REFUSED", cause: Cause | None = Cause.INVALID) -> None:
        super().__init__(f"{code} {message}")
        self.message, self.code, self.cause = message, code, cause


class NotAuthenticated(Refused):
    """The client has sent no password, as opposed to a wrong one."""

    def __init__(self) -> None:
        super().__init__(Reason.UNAUTHENTICATED, "Authentication required. Use a lockd access token as the password")


class NewerCommand(RedisError):
    """The command compares a lock's value as only Redis 8.4 can. Most of its senders go on to use a script instead."""

    def __init__(self, message: str) -> None:
        super().__init__(f"{message}; {PURPOSE}. Use a script that compares the value", cause=Cause.UNSUPPORTED)


class ProtocolError(RedisError):
    """The client's input is malformed or too large, so the connection cannot continue."""

    def __init__(self, message: str) -> None:
        super().__init__(f"Protocol error: {message}")


def from_refusal(refused: Refused) -> RedisError:
    """Converts the reason why lockd refused a command into a Redis error."""
    if refused.reason is Reason.OUTCOME_UNKNOWN:
        message = "the cluster did not answer in time, so the outcome is unknown; do not rely on the lock"
        return RedisError(message, "UNCERTAIN", None)
    cause = Cause.LONG_TTL if refused.limit == "ttl_max_ms" else _CAUSES.get(refused.reason)
    return RedisError(str(refused), _CODES.get(refused.reason, "REFUSED"), cause)


def unsupported(what: str) -> RedisError:
    """Builds the error for a command or an option that the port does not serve."""
    return RedisError(f"{what} is not supported; {PURPOSE}", cause=Cause.UNSUPPORTED)


def shown(argument: bytes) -> str:
    """Returns the start of a client's argument in printable ASCII, for an error message."""
    return repr(argument[:SHOWN_BYTES])[1:] + ("..." if len(argument) > SHOWN_BYTES else "")
