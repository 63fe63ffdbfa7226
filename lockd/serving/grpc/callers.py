"""Identifies the caller of a gRPC call from its metadata and its connection's client certificate."""

from typing import Any

import grpc

from lockd.pki.validity import validity
from lockd.serving.caller import Caller
from lockd.serving.grpc.client_certs import ClientCertTracker
from lockd.serving.grpc.sockets import peer_of
from lockd.serving.identity import HEADER, Authenticator, Certificate

Context = grpc.aio.ServicerContext[Any, Any]


class Callers:
    """Authenticates gRPC calls."""

    def __init__(self, authentication: Authenticator | None, client_certs: ClientCertTracker | None = None) -> None:
        """Sets up authentication for one group of services.

        If `authentication` is None, all callers are anonymous. Health and reflection use that, since they reveal
        nothing about locks. The tracker of client certificates is None if TLS is off.
        """
        self._authentication, self._client_certs = authentication, client_certs

    async def caller(self, context: Context, timeout_s: float | None = None) -> Caller:
        """Returns the authenticated caller of a gRPC call. Raises Refused if authentication fails."""
        peer = context.peer()
        if self._authentication is None:
            return Caller(peer, timeout_s)
        authorization = [_text(value) for key, value in context.invocation_metadata() or () if key == HEADER]
        certificate = self._certificate(peer, context.auth_context())
        identity = await self._authentication.identity(authorization, certificate)
        return Caller(peer, timeout_s, identity.name, identity.credential, certificate=certificate)

    def _certificate(self, peer: str, auth: Any) -> Certificate | None:
        """Returns the client certificate of a connection, if it has one. Raises Refused if it has expired."""
        pems = auth.get("x509_pem_cert")
        if not pems:
            return None
        begins, expires = validity(pems[0])
        if self._client_certs is not None:
            expires = self._client_certs.check(peer, pems[0]).expires  # Its CA may expire sooner.
        common = auth.get("x509_common_name")
        names = frozenset(_text(name) for name in auth.get("x509_subject_alternative_name", ()))
        address = peer_of(peer)
        return Certificate(_text(common[0]) if common else "", names, begins, expires, address.host if address else "")


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode("utf-8", "replace")
