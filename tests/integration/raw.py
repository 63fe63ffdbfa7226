"""Calls one node through plain gRPC stubs: without retries or renewals, and with request IDs that the test chooses."""

import os
from types import TracebackType
from typing import Any, Self

import grpc

from lockd_client._rpc import methods
from lockd_client.proto import lockd_pb2 as pb

CALL_S = 10.0
NOT_AFTER_MS = 240_000

OPTIONS = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))


class Raw:
    """The gRPC stubs of one node. A failed call raises grpc.RpcError."""

    def __init__(self, endpoint: str, *options: tuple[str, int]) -> None:
        self.port = int(endpoint.rpartition(":")[2])
        self.channel = grpc.insecure_channel(endpoint, options=(*OPTIONS, *options))
        self.lock = self._stub(methods.LOCK)
        self.unlock = self._stub(methods.UNLOCK)
        self.cancel = self._stub(methods.CANCEL)
        self.is_locked = self._stub(methods.IS_LOCKED)
        self.list = self._stub(methods.LIST)
        self.get = self._stub(methods.GET)
        self.renew = self._stub(methods.RENEW)
        self.open_session = self._stub(methods.OPEN_SESSION)
        self.keep_alive = self._stub(methods.KEEP_ALIVE)
        self.close_session = self._stub(methods.CLOSE_SESSION)
        self.status = self._stub(methods.STATUS)
        self.check_token = self._stub(methods.CHECK_TOKEN)

    def _stub(self, method: methods.Method[Any, Any]) -> Any:
        return self.channel.unary_unary(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.answer.FromString,
        )

    def request(self) -> pb.RequestId:
        """Returns a new request ID."""
        clock_ms = self.status(pb.StatusRequest(), timeout=CALL_S).clock_ms
        return pb.RequestId(id=os.urandom(16), not_after_ms=clock_ms + NOT_AFTER_MS)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.channel.close()


def reason_of(error: Any) -> str:
    """Returns the `lockd-reason` trailer of a grpc.RpcError, or an empty string."""
    return next((str(value) for key, value in error.trailing_metadata() or () if key == "lockd-reason"), "")
