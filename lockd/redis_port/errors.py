"""Defines the errors that Redis clients receive."""

from lockd.access.errors import Reason, Refused

SHOWN_BYTES = 64

PURPOSE = "this is lockd, which serves only locks on this port: SET with NX, and the scripts of known lock libraries"

DISCONNECTED = "the client has closed the connection"

_CODES = {
    Reason.UNAUTHENTICATED: "NOAUTH",
    Reason.PERMISSION_DENIED: "NOPERM",
    Reason.LIMIT_REACHED: "TRYAGAIN",
    Reason.BUSY: "TRYAGAIN",
    Reason.NO_LEADER: "READONLY",
    Reason.STOPPING: "READONLY",
}
"""Clients act on the first word of an error. READONLY makes them ask Sentinel for another master."""

NODE_FAILURES = (Reason.NO_LEADER, Reason.STOPPING, Reason.NO_ANSWER, Reason.OUTCOME_UNKNOWN)
"""After these errors the connection is closed, so that the client looks for a node that works."""


class RedisError(Exception):
    """A command fails with this error. `code` is the first word of the reply."""

    def __init__(self, message: str, code: str = "ERR") -> None:
        super().__init__(f"{code} {message}")


class ProtocolError(RedisError):
    """The client's input is malformed or too large, so the connection cannot continue."""

    def __init__(self, message: str) -> None:
        super().__init__(f"Protocol error: {message}")


def from_refusal(refused: Refused) -> RedisError:
    """Converts the reason why lockd refused a command into a Redis error."""
    if refused.reason is Reason.OUTCOME_UNKNOWN:
        return RedisError("the cluster did not answer in time, so the outcome is unknown; do not rely on the lock")
    return RedisError(str(refused), _CODES.get(refused.reason, "ERR"))


def unsupported(what: str) -> RedisError:
    """Builds the error for a command or an option that the port does not serve."""
    return RedisError(f"{what} is not supported; {PURPOSE}")


def shown(argument: bytes) -> str:
    """Returns the start of a client's argument in printable ASCII, for an error message."""
    return repr(argument[:SHOWN_BYTES])[1:] + ("..." if len(argument) > SHOWN_BYTES else "")
