"""Who calls: known by a bearer token, or by the client certificate of the connection. The same for every edge."""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Protocol

from lockd.access.authorization import Authority, Identity
from lockd.access.errors import Reason, Refused
from lockd.pki.names import CLIENT

HEADER = "authorization"
SCHEME = "bearer "

IsNode = Callable[[frozenset[str]], bool]
CatchUp = Callable[[], Awaitable[bool]]


class Certificate(NamedTuple):
    """What a client certificate says of its owner."""

    common_name: str = ""
    names: frozenset[str] = frozenset()
    """Its subject alternative names: URIs, DNS names and addresses."""


class KnowsCallers(Protocol):
    async def identity(self, authorization: Sequence[str], certificate: Certificate | None) -> Identity:
        """authorization: the values of all headers of that name. Raises Refused."""
        ...


def nobody(_names: frozenset[str]) -> bool:
    """Of a node that asks for no client certificates."""
    return False


class Authentication:
    def __init__(self, authority: Authority, catch_up: CatchUp, is_node: IsNode = nobody) -> None:
        """catch_up: whether this node has come to know all tokens that there were when it was asked to.

        is_node: whether a certificate with these subject alternative names is a member's.
        """
        self._authority, self._catch_up, self._is_node = authority, catch_up, is_node

    async def identity(self, authorization: Sequence[str], certificate: Certificate | None) -> Identity:
        """authorization: the values of all headers of that name. Raises Refused."""
        name = self._client(certificate) if certificate else ""
        if self._authority.is_open:
            return self._authority.of_certificate(name) if name else Identity()
        secret = secret_of(authorization)
        if secret:
            return await self._of_secret(secret)
        if name:
            return self._authority.of_certificate(name)
        raise Refused(
            Reason.UNAUTHENTICATED,
            "the call has no token: send it in the header, authorization: Bearer TOKEN (LOCKD_TOKEN, --token-file)",
        )

    async def _of_secret(self, secret: str) -> Identity:
        """A token may have been made a moment ago, and this node may lag: it catches up before it judges."""
        try:
            return self._authority.of_secret(secret)
        except Refused:
            if not await self._catch_up():
                raise Refused(Reason.NO_LEADER, "this node reaches no leader, and does not know this token") from None
        return self._authority.of_secret(secret)

    def _client(self, certificate: Certificate) -> str:
        """The client's name in it. Raises Refused."""
        if self._is_node(certificate.names):
            raise Refused(Reason.UNAUTHENTICATED, "this is the certificate of a node, and no client's")
        ours = sorted(name.removeprefix(CLIENT) for name in certificate.names if name.startswith(CLIENT))
        if len(ours) > 1:
            raise Refused(Reason.UNAUTHENTICATED, "the client certificate names more than one client")
        return ours[0] if ours else certificate.common_name


def secret_of(authorization: Sequence[str]) -> str:
    """The token in these headers; empty where there are none. Raises Refused where there is no one token in them."""
    if not authorization:
        return ""
    text = authorization[0]
    if len(authorization) > 1 or text[: len(SCHEME)].lower() != SCHEME:
        raise Refused(Reason.UNAUTHENTICATED, "the authorization header takes one token: Bearer TOKEN")
    return text[len(SCHEME) :].strip()
