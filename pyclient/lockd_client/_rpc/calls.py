"""Describes calls as values: the request message, when it may be retried, and how to decode its response."""

import getpass
import math
import os
import socket
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, auto
from functools import cache
from typing import Any

from google.protobuf.message import Message

from lockd_client._arguments import build, check_type, milliseconds, seconds
from lockd_client._rpc import methods, translate
from lockd_client._rpc.methods import Method
from lockd_client._rpc.retry import Repeat
from lockd_client._rpc.retry_window import RetryWindow
from lockd_client.errors import InvalidArgument, LockdError
from lockd_client.proto import lockapi_pb2, lockd_pb2
from lockd_client.values import LockInfo, Mode, Outcome, RenewAnswer, RequestId, TokenCheck, UnlockAnswer

PAGE = 1000
"""The page size for listings, which is the lowest limit that a node can be configured with."""
STOP_WITHIN_MAX_S = 86_400
LEAVE_TIMEOUT_S = 2.0


class OnAbandon(Enum):
    """The action to take when a caller stops waiting for a call, for example after Ctrl-C or a cancellation."""

    DROP = auto()
    FINISH = auto()  # complete the call in the background
    CANCEL = auto()  # undo the call in the background


@dataclass(slots=True, eq=False)
class Call[T]:
    """A call to the cluster that the engine can send and retry.

    Attributes:
        method: The gRPC method.
        message: The request, without the request id and the attempt number, which each attempt adds to a copy.
        decode: Converts the response, given the time at which the answered attempt was sent. The default keeps it.
        request: The id of an earlier call to reuse.
        wait: How many seconds a Lock call may wait in the queue.
        timeout: How many seconds the call may go unanswered, or None for the client's default.
        on_abandon: What to do if the caller stops waiting.
        endpoint: If set, the call is sent only to this node, without failover.
        issued: When the client requested the token or session that the call refers to. See `issued_at()`.
        undo: With `OnAbandon.CANCEL`, a function that undoes the call instead of the engine. It is given the finished
            Operation, and must acknowledge the request id if the outcome is unknown.
        is_scheduled: Whether the client makes this call periodically by itself, like a renewal. Nobody waits for it.
        retry_window: Lets the call outlast its timeout, because its caller is waiting for a lock.
        is_idempotent: Whether the call may be repeated with a new request id, once its own has become too old.
        is_essential: Whether running work needs this lock to finish, so that `Engine.cancel_waits()` spares the call.
        meanwhile: A short computation that the caller runs after it has submitted the call, and before it waits.
    """

    method: Method[Any, Any]
    message: Message
    decode: Callable[[Any, float], T] = lambda response, _: response
    request: RequestId | None = None
    wait: float = 0.0
    timeout: float | None = None
    on_abandon: OnAbandon = OnAbandon.DROP
    endpoint: str = ""
    issued: float = math.inf
    undo: Callable[[Any], None] | None = None
    is_scheduled: bool = False
    retry_window: RetryWindow | None = None
    is_idempotent: bool = False
    is_essential: bool = False
    meanwhile: Callable[[], object] | None = None

    @property
    def repeat(self) -> Repeat:
        return self.method.repeat

    def issued_at(self, time: float) -> Call[T]:
        """Records when the token or session in this call was requested, and returns the call.

        A new cluster reuses the same numbers. So the call is not sent if the client has switched to a new cluster since
        then.
        """
        self.issued = time
        return self


type Flow[T] = Generator[Call[Any], Any, T]
"""A generator that yields calls, is sent the result of each, and returns a final result. Both transports run flows."""


def single_call[T](call: Call[T]) -> Flow[T]:
    """Wraps a single call in a flow."""
    answer: T = yield call
    return answer


def all_pages(method: Method[Any, Any], message: Any) -> Flow[list[Any]]:
    """Repeats a request for as long as its response names a next page, and returns all responses."""
    pages = [(yield Call(method, message))]
    while pages[-1].next:
        message.after = pages[-1].next
        pages.append((yield Call(method, message)))
    return pages


def default_owner() -> str:
    """Returns the default owner label of this process, which is `user@host:pid`."""
    return _owner_of(os.getpid())


@cache
def _owner_of(pid: int) -> str:
    try:
        user = getpass.getuser()
    except ImportError, KeyError, OSError:  # A container's user may have no name. Windows has no pwd module.
        user = str(os.getuid()) if hasattr(os, "getuid") else "unknown"
    return f"{user}@{socket.gethostname()}:{pid}"


def unlock(
    token: int,
    *,
    name: str = "",
    request: RequestId | None = None,
    force: bool = False,
    reason: str = "",
    owner: str = "",
    stop_within: float | timedelta = 0.0,
    on_abandon: OnAbandon = OnAbandon.DROP,
) -> Call[UnlockAnswer]:
    check_type(request, RequestId, "request")
    message = build(lockd_pb2.UnlockRequest, token=token, name=name, force=force, reason=reason, owner=owner)
    if stop_within != 0:
        limit = seconds(stop_within, "stop_within", allow_infinity=True)
        if STOP_WITHIN_MAX_S < limit < math.inf:
            raise InvalidArgument(
                f"stop_within must be at most {STOP_WITHIN_MAX_S} seconds, or math.inf, not {limit:g}"
            )
        message.stop_ms = -1 if limit == math.inf else milliseconds(limit)
    return Call(methods.UNLOCK, message, _unlock_answer, request=request, on_abandon=on_abandon)


def release(token: int, issued: float, on_abandon: OnAbandon = OnAbandon.DROP) -> Call[UnlockAnswer]:
    """Returns the release of a lock object's own hold, which has no arguments to check. See `Call.issued_at()`."""
    message = lockd_pb2.UnlockRequest(token=token)
    return Call(methods.UNLOCK, message, _unlock_answer, on_abandon=on_abandon, issued=issued)


_RELEASED = UnlockAnswer(released=True, outcome=Outcome.RELEASED, holders=())


def _unlock_answer(message: lockd_pb2.UnlockResponse, _sent: float) -> UnlockAnswer:
    if message.outcome == lockd_pb2.RELEASED and message.released and not (message.count or message.told_to_stop):
        return _RELEASED  # the common case (bench/README.md)
    return UnlockAnswer(
        released=message.released,
        outcome=translate.OUTCOMES.get(message.outcome, Outcome.UNSPECIFIED),
        holders=translate.holders_of(message.holders, message.clock_ms) if message.holders else (),
        count=message.count,
        confirmed=message.confirmed if message.told_to_stop else None,
        may_run_for=math.inf if message.may_run_ms < 0 else message.may_run_ms / 1000,
    )


def renew(token: int, ttl: float | timedelta, timeout: float | None = None) -> Call[RenewAnswer]:
    message = build(lockd_pb2.RenewRequest, token=token, ttl_ms=milliseconds(seconds(ttl, "ttl")))
    return Call(methods.RENEW, message, translate.renew_answer, timeout=timeout)


def give_back(token: int) -> Call[UnlockAnswer]:
    """Returns the release of a grant that never reached its caller, which does not count as an attempt at a run."""
    message = lockd_pb2.UnlockRequest(token=token, unused=True)
    return Call(methods.UNLOCK, message, _unlock_answer)


def unlock_lost(token: int) -> Call[UnlockAnswer]:
    """Returns the release of a hold whose lease the client has lost. It counts as an expiry, with its lock delay."""
    message = lockd_pb2.UnlockRequest(token=token, lost=True)
    return Call(methods.UNLOCK, message, _unlock_answer)


def leave_to_expire(token: int) -> Flow[None]:
    """Tells the cluster that a holder has finished, so that its lease ends as a release and a break need not wait.

    If a break has already begun, this releases the hold, which confirms the stop. The lock is safe without either, so
    errors are ignored.
    """
    message = lockd_pb2.RenewRequest(token=token, finished=True)
    with suppress(LockdError):
        answer = yield Call(methods.RENEW, message, translate.renew_answer, timeout=LEAVE_TIMEOUT_S)
        if not answer.renewed:
            confirmation = unlock(token)
            confirmation.timeout = LEAVE_TIMEOUT_S
            yield confirmation


def open_session(ttl: float | timedelta, owner: str | None) -> Call[translate.Opened]:
    """Returns the call that opens a session. If the caller abandons it, the session expires after its TTL."""
    message = build(
        lockd_pb2.OpenSessionRequest,
        ttl_ms=milliseconds(seconds(ttl, "ttl")),
        owner=default_owner() if owner is None else owner,
    )
    return Call(methods.OPEN_SESSION, message, translate.opened)


def keep_alive(session_id: int, timeout: float | None = None) -> Call[RenewAnswer]:
    return Call(
        methods.KEEP_ALIVE,
        lockd_pb2.KeepAliveRequest(session_id=session_id),
        translate.keep_alive_answer,
        timeout=timeout,
    )


def close_session(session_id: int) -> Call[None]:
    return Call(
        methods.CLOSE_SESSION,
        lockd_pb2.CloseSessionRequest(session_id=session_id),
        lambda _answer, _sent: None,
        on_abandon=OnAbandon.FINISH,
    )


def is_locked(name: str) -> Call[bool]:
    message = build(lockd_pb2.IsLockedRequest, name=name)
    return Call(methods.IS_LOCKED, message, lambda answer, _: bool(answer.is_locked))


def get(name: str, limit: int) -> Call[LockInfo]:
    message = build(lockd_pb2.GetRequest, name=name, limit=limit)
    return Call(methods.GET, message, lambda answer, _: translate.lock_info(name, answer))


_FILTERS = {
    None: lockd_pb2.ANY_MODE,
    Mode.EXCLUSIVE: lockd_pb2.ONLY_EXCLUSIVE,
    Mode.SHARED: lockd_pb2.ONLY_SHARED,
}


def page(
    prefix: str, after: str, *, owner: str = "", mode: Mode | None = None, waiters: bool = False, token: int = 0
) -> Call[translate.Page]:
    if mode not in (None, *Mode):
        raise InvalidArgument(f"mode must be Mode.EXCLUSIVE, Mode.SHARED or None, not {mode!r}")
    message = build(
        lockd_pb2.ListRequest,
        prefix=prefix,
        after=after,
        limit=PAGE,
        owner=owner,
        mode=_FILTERS[mode],
        with_waiters=waiters,
        token=token,
    )
    return Call(methods.LIST, message, lambda answer, _: translate.page_of(answer))


def check_token(name: str, token: int) -> Call[TokenCheck]:
    message = build(lockd_pb2.CheckTokenRequest, name=name, token=token)
    return Call(methods.CHECK_TOKEN, message, lambda answer, _: translate.token_check(answer))


def by_name(method: Method[lockapi_pb2.LockName, lockapi_pb2.LockResult], name: str) -> Call[bool]:
    """Returns a Lock or Unlock call in the Go lockd's protocol, which has no request ids."""
    message = build(lockapi_pb2.LockName, name=name)
    return Call(method, message, lambda answer, _: bool(answer.success))


def is_locked_by_name(name: str) -> Call[bool]:
    message = build(lockapi_pb2.LockName, name=name)
    return Call(methods.IS_LOCKED_BY_NAME, message, lambda answer, _: bool(answer.is_locked))
