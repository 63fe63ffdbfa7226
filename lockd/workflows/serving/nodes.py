"""Calls lockd's ClusterService on behalf of the callers of a workflow service.

LockdClient uses one fixed access token, but these calls need each caller's own.
"""

import asyncio
import os
from typing import Any

from lockd.serving.errors import Reason, Refused
from lockd.wording import shorten_grpc_error
from lockd.workflows.settings import LockdSettings
from lockd_client._config.endpoints import is_loopback
from lockd_client._config.settings import ClientArguments, checked_token, resolve
from lockd_client._rpc.channels import grpc, make
from lockd_client._rpc.credentials import Credentials
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc

TIMEOUT_S = 5.0
"""The timeout for verifying an access token with one lockd node, in seconds."""

DIAGNOSE_TIMEOUT_S = 2.0


class LockdNodes:
    """Keeps a channel to each lockd node, and makes calls that any node can answer."""

    def __init__(self, lockd: LockdSettings, *, forwards_tokens: bool) -> None:
        """Prepares the channels. Raises InvalidArgument if tokens would be sent to another host without TLS."""
        settings = resolve(ClientArguments(**lockd.client_kwargs()), os.environ)
        self._credentials = Credentials(settings)
        self._pem = self._credentials.pem
        remote = [endpoint for endpoint in settings.endpoints if not is_loopback(endpoint)]
        if forwards_tokens and remote and self._pem is None and not settings.insecure:
            raise InvalidArgument(f"callers' tokens would be sent to {remote[0]} in clear text: set lockd_cacert")
        self._channels: dict[str, Any] = {each: make(grpc.aio, each, self._pem) for each in settings.endpoints}
        self._closing: set[asyncio.Future[None]] = set()
        self._preferred = ""
        """The endpoint that answered last. It is tried first, so that a silent node does not delay every call."""

    async def status(self, secret: str) -> pb.StatusResponse:
        """Returns the status that the first node to answer gives to this access token.

        Raises Refused if the token is invalid or no node answers.
        """
        self._reload_certificates()
        metadata, last_error = _bearer(secret), "no endpoints are configured"
        for endpoint in sorted(self._channels, key=lambda each: each != self._preferred):
            try:
                status: pb.StatusResponse = await self._stub(endpoint).Status(
                    pb.StatusRequest(), metadata=metadata, timeout=TIMEOUT_S
                )
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.UNAUTHENTICATED:
                    raise Refused(Reason.UNAUTHENTICATED, f"lockd rejected the token: {error.details()}") from None
                last_error = _describe(endpoint, error)
            else:
                self._preferred = endpoint
                return status
        raise Refused(Reason.OUTAGE, f"cannot verify the token, because lockd does not answer: {last_error}")

    async def diagnose(self, secret: str | None) -> pb.DiagnoseResponse | None:
        """Returns the cluster's diagnosis, or None if lockd is too old to have one. Raises Refused if that fails.

        All nodes are asked at once. A node without a leader may be cut off from a healthy majority, so its reply is
        used only if there is no better one. If `secret` is None, the service's own credentials are used.
        """
        self._reload_certificates()
        metadata = self._credentials.metadata if secret is None else _bearer(secret)

        async def ask(endpoint: str) -> tuple[str, Any]:
            try:
                call = self._stub(endpoint).Diagnose(
                    pb.DiagnoseRequest(), metadata=metadata, timeout=DIAGNOSE_TIMEOUT_S
                )
                return endpoint, await call
            except grpc.aio.AioRpcError as error:
                return endpoint, error

        calls = [asyncio.ensure_future(ask(endpoint)) for endpoint in self._channels]
        best: pb.DiagnoseResponse | None = None
        errors: list[str] = []
        try:
            for next_reply in asyncio.as_completed(calls):
                endpoint, reply = await next_reply
                if isinstance(reply, pb.DiagnoseResponse):
                    best = reply
                    if reply.nodes[0].leader_id:
                        break
                elif reply.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    errors.append(_describe(endpoint, reply))
        finally:
            for call in calls:
                call.cancel()
        if best is None and errors:
            raise Refused(Reason.OUTAGE, f"No lockd node has reported its health ({'; '.join(sorted(errors))}).")
        return best

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()
        await asyncio.gather(*self._closing)

    def _stub(self, endpoint: str) -> Any:
        return lockd_pb2_grpc.ClusterServiceStub(self._channels[endpoint])

    def _reload_certificates(self) -> None:
        """Replaces the channels if the TLS files have changed. Calls on the old ones get TIMEOUT_S to finish."""
        self._credentials.reload()
        if self._credentials.pem != self._pem:
            self._pem, outdated = self._credentials.pem, self._channels
            self._channels = {endpoint: make(grpc.aio, endpoint, self._pem) for endpoint in outdated}
            for channel in outdated.values():
                closing = asyncio.ensure_future(channel.close(TIMEOUT_S))
                self._closing.add(closing)
                closing.add_done_callback(self._closing.discard)


def _describe(endpoint: str, error: Any) -> str:
    return f"{endpoint}: " + shorten_grpc_error(f"{error.code().name}: {error.details()}")


def _bearer(secret: str) -> tuple[tuple[str, str], ...]:
    try:
        checked_token(secret, "the token")
    except InvalidArgument as error:
        raise Refused(Reason.UNAUTHENTICATED, error.last_error) from None
    return (("authorization", f"Bearer {secret}"),)
