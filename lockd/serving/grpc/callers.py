"""Identifies the caller of a gRPC call from its metadata and its connection's client certificate."""

from typing import Any

import grpc

from lockd.serving.caller import Caller
from lockd.serving.grpc.client_certs import ClientCertTracker
from lockd.serving.identity import HEADER, Authenticator, Certificate, Identity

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
        identity = await self._identity(context)
        return Caller(context.peer(), timeout_s, identity.name, identity.credential)

    async def _identity(self, context: Context) -> Identity:
        if self._authentication is None:
            return Identity()
        authorization = [_text(value) for key, value in context.invocation_metadata() or () if key == HEADER]
        auth = context.auth_context()
        if self._client_certs is not None:
            for certificate in auth.get("x509_pem_cert", ()):
                self._client_certs.check(context.peer(), certificate)
        return await self._authentication.identity(authorization, _certificate(auth))


def _certificate(auth: Any) -> Certificate | None:
    common = auth.get("x509_common_name")
    names = frozenset(_text(name) for name in auth.get("x509_subject_alternative_name", ()))
    return Certificate(_text(common[0]) if common else "", names) if common or names else None


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode("utf-8", "replace")
