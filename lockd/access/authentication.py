"""Identifies callers by their access token or by their connection's client certificate, for all front ends."""

from collections.abc import Awaitable, Callable, Sequence

from lockd.access.authorization import AccessPolicy
from lockd.access.expiring_clients import ExpiringClients, client_name
from lockd.pki.names import CLIENT
from lockd.serving.errors import Reason, Refused
from lockd.serving.identity import Certificate, Identity, secret_of

type IsNode = Callable[[frozenset[str]], bool]
type CatchUp = Callable[[], Awaitable[bool]]


class Authentication:
    """Authenticates callers against the access tokens and client certificates that the cluster accepts."""

    def __init__(self, policy: AccessPolicy, catch_up: CatchUp, is_node: IsNode, expiring: ExpiringClients) -> None:
        """Sets up authentication with two callbacks.

        `catch_up` waits until this node has applied everything committed so far, and returns whether that succeeded.
        `is_node` returns whether a certificate with the given subject alternative names belongs to a cluster member.
        """
        self._policy, self._catch_up, self._is_node = policy, catch_up, is_node
        self._expiring = expiring

    async def identity(self, authorization: Sequence[str], certificate: Certificate | None) -> Identity:
        """Returns the caller's identity, given all its `authorization` headers. Raises Refused if
        authentication fails.
        """
        name = self._client(certificate) if certificate else ""
        if self._policy.is_open:
            return self._policy.of_certificate(name) if name else Identity()
        secret = secret_of(authorization)
        if secret:
            return await self._of_secret(secret)
        if name:
            return self._policy.of_certificate(name)
        raise Refused(
            Reason.UNAUTHENTICATED,
            "the call has no token: send an access token as `authorization: Bearer TOKEN` (LOCKD_TOKEN, --token-file)",
        )

    async def _of_secret(self, secret: str) -> Identity:
        """Authenticates an access token. This node may lag behind a new token, so it catches up before
        it rejects one.
        """
        try:
            return self._policy.of_secret(secret)
        except Refused:
            if not await self._catch_up():
                raise Refused(Reason.NO_LEADER, "this node cannot reach a leader to check the access token") from None
        return self._policy.of_secret(secret)

    def _client(self, certificate: Certificate) -> str:
        """Returns the client's name from its certificate. Raises Refused if that is a node's, or names
        several clients.
        """
        if self._is_node(certificate.names):
            raise Refused(Reason.UNAUTHENTICATED, "a node's certificate cannot be used as a client certificate")
        if sum(name.startswith(CLIENT) for name in certificate.names) > 1:
            raise Refused(Reason.UNAUTHENTICATED, "the client certificate names more than one client")
        self._expiring.note(certificate)
        return client_name(certificate)
