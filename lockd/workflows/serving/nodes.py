"""Calls lockd's ClusterService on behalf of the callers of a workflow service.

The ordinary client is not used, because it sends the same access token with every call.
"""

import os
from typing import Any, TypeVar

from google.protobuf.message import Message

from lockd.access.errors import Reason, Refused
from lockd.diagnosis.health import shorten_grpc_error
from lockd.workflows.settings import LockdSettings
from lockd_client._config.credentials import Credentials
from lockd_client._config.endpoints import is_loopback
from lockd_client._config.settings import ClientArguments, checked_token, resolve
from lockd_client._rpc.channels import grpc, make
from lockd_client.errors import InvalidArgument

TIMEOUT_S = 5.0
"""The timeout for a call to one lockd node, in seconds."""

Reply = TypeVar("Reply", bound=Message)


class LockdNodes:
    """Holds a channel to each lockd node, and makes calls that any node can answer."""

    def __init__(self, lockd: LockdSettings, *, forwards_tokens: bool) -> None:
        """Prepares the channels. Raises InvalidArgument if tokens would be sent to another host without TLS."""
        settings = resolve(ClientArguments(**lockd.client_kwargs()), os.environ)
        self._credentials = Credentials(settings)
        self._pem = self._credentials.pem
        remote = [endpoint for endpoint in settings.endpoints if not is_loopback(endpoint)]
        if forwards_tokens and remote and self._pem is None and not settings.insecure:
            raise InvalidArgument(f"callers' tokens would be sent to {remote[0]} in clear text: set lockd_cacert")
        self._channels: dict[str, Any] = {each: make(grpc.aio, each, self._pem) for each in settings.endpoints}
        self._preferred = ""
        """The endpoint that answered last. It is tried first, so that a silent node does not delay every call."""

    async def call(self, method: str, request: Message, reply: type[Reply], secret: str | None) -> Reply:
        """Returns the reply of the first node that answers. Raises Refused if the token is invalid or none answers.

        `secret` is the caller's access token. If it is None, the service's own credentials are used.
        """
        await self._reload_certificates()
        metadata = self._credentials.metadata if secret is None else _bearer(secret)
        last_error = "no endpoints are configured"
        for endpoint in sorted(self._channels, key=lambda each: each != self._preferred):
            stub = self._channels[endpoint].unary_unary(
                f"/lockd.v1.ClusterService/{method}",
                request_serializer=type(request).SerializeToString,
                response_deserializer=reply.FromString,
            )
            try:
                found: Reply = await stub(request, metadata=metadata, timeout=TIMEOUT_S)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.UNAUTHENTICATED and secret is not None:
                    raise Refused(Reason.UNAUTHENTICATED, f"lockd rejected the token: {error.details()}") from None
                last_error = f"{endpoint}: {shorten_grpc_error(error.details() or '')}"
            else:
                self._preferred = endpoint
                return found
        raise Refused(Reason.OUTAGE, f"lockd does not answer: {last_error}")

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def _reload_certificates(self) -> None:
        """Replaces the channels if the TLS files have changed. Calls on the old ones may finish first."""
        self._credentials.reload()
        if self._credentials.pem != self._pem:
            self._pem, outdated = self._credentials.pem, self._channels
            self._channels = {endpoint: make(grpc.aio, endpoint, self._pem) for endpoint in outdated}
            for channel in outdated.values():
                await channel.close(TIMEOUT_S)


def _bearer(secret: str) -> tuple[tuple[str, str], ...]:
    try:
        checked_token(secret, "the token")
    except InvalidArgument as error:
        raise Refused(Reason.UNAUTHENTICATED, error.last_error) from None
    return (("authorization", f"Bearer {secret}"),)
