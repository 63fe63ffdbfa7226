"""Recognises the ways in which a node says that it is too old for a request, and reports them as Unsupported."""

import re
from typing import TypeVar

from lockd_client._rpc.calls import Call, Flow
from lockd_client.errors import CallFailed, InvalidArgument, LockdError, Unsupported

T = TypeVar("T")

# Older nodes have no reason code for an unknown mode or stream operation. Each has had two wordings.
_UNKNOWN_TO_NODE = re.compile(
    r"(mode is [2-5]; it (takes|must be) 0 to [14]"
    r"|operations: \d+ (asks for nothing that this node knows|is of a kind that this node does not support))$"
)


def raise_if_unsupported(error: LockdError) -> None:
    """Raises Unsupported if `error` shows that a node is too old for the call."""
    is_unknown_call = isinstance(error, CallFailed) and error.reason in ("OLDER_NODES", "UNIMPLEMENTED")
    if is_unknown_call or (isinstance(error, InvalidArgument) and _UNKNOWN_TO_NODE.search(error.last_error)):
        reason = error.reason if is_unknown_call else ""
        raise Unsupported(error.last_error, reason=reason, endpoints=error.endpoints) from None


def if_supported(call: Call[T]) -> Flow[T]:
    """Makes a call that older nodes do not know, and raises Unsupported if it meets one."""
    try:
        answer: T = yield call
    except LockdError as error:
        raise_if_unsupported(error)
        raise
    return answer
