"""The calls that bound what is held and waited for, as values."""

from lockd_client._core.retry import Repeat
from lockd_client._rpc import methods, translate
from lockd_client._rpc.arguments import build
from lockd_client._rpc.calls import Call
from lockd_client.proto import lockd_pb2
from lockd_client.values import Quota


def set_bounds(prefix: str, identity: str, holds: int | None, waiters: int | None, sessions: int | None) -> Call[Quota]:
    """Raises InvalidArgument."""
    message = build(
        lockd_pb2.SetQuotaRequest, prefix=prefix, identity=identity, holds=holds, waiters=waiters, sessions=sessions
    )
    return Call(
        method=methods.SET_QUOTA,
        message=message,
        decode=lambda answer, _: translate.quota(answer.quota),
        repeat=Repeat.SAFE,
        identified=True,
    )


def all_quotas() -> Call[tuple[Quota, ...]]:
    return Call(
        method=methods.LIST_QUOTAS,
        message=lockd_pb2.ListQuotasRequest(),
        decode=lambda answer, _: tuple(map(translate.quota, answer.quotas)),
        repeat=Repeat.READ,
    )


def remove(prefix: str, identity: str) -> Call[bool]:
    """Raises InvalidArgument."""
    message = build(lockd_pb2.RemoveQuotaRequest, prefix=prefix, identity=identity)
    return Call(
        method=methods.REMOVE_QUOTA,
        message=message,
        decode=lambda answer, _: bool(answer.removed),
        repeat=Repeat.SAFE,
        identified=True,
    )
