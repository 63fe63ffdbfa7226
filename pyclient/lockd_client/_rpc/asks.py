"""Asks holders to release their locks."""

from dataclasses import replace

from lockd_client._core.retry import Repeat
from lockd_client._rpc import calls, methods, translate
from lockd_client._rpc.arguments import build
from lockd_client._rpc.calls import Call, Flow
from lockd_client._rpc.old_nodes import if_supported
from lockd_client.proto import lockd_pb2
from lockd_client.values import Asked, Holder, LockInfo


def ask_hold(token: int, reason: str, owner: str | None) -> Flow[Asked | None]:
    """Asks one holder. The call needs no request id, because a hold keeps only its first ask."""
    message = _request(token, reason, owner)
    return if_supported(
        Call(methods.ASK, message, lambda answer, _: translate.asked_in(answer, answer.clock_ms), Repeat.SAFE)
    )


def ask_holders(name: str, reason: str, owner: str | None) -> Flow[tuple[Holder, ...]]:
    """Asks the current holders of a lock, and returns those that still held it when they were asked."""
    _request(0, reason, owner)  # This reports a bad argument even if the lock is free.
    lock: LockInfo = yield calls.get(name, calls.PAGE)
    found = []
    for holder in lock.holders:
        asked = yield from ask_hold(holder.token, reason, owner)
        if asked is not None:
            found.append(replace(holder, asked=asked))
    return tuple(found)


def _request(token: int, reason: str, owner: str | None) -> lockd_pb2.AskRequest:
    label = calls.default_owner() if owner is None else owner
    return build(lockd_pb2.AskRequest, token=token, reason=reason, owner=label)
