"""Who may ask over HTTP from a browser, and what every answer says to one.

A page of any site that an operator has open can send requests to a node that the operator's machine reaches. It must
not lock or break anything there. So a request must come from a page of this node, and name the node as it is known:
else another site's name could lead to this address.

Where callers need a token, two kinds of requests are let past this. One with a token was meant, since no browser adds a
bearer token by itself. One without a token and without a certificate gets nothing anyway. Where nobody needs a token, a
header with one proves nothing: any page could have made it up.
"""

import ipaddress
from collections.abc import Iterable
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from lockd.access.authentication import HEADER
from lockd.gateway import problems
from lockd.gateway.calls import CERTIFICATE
from lockd.gateway.problems import Problem

SECURITY_HEADERS = {
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
}
POLICY = "default-src 'none'; frame-ancestors 'none'"
"""Of what is no page. Pages have their own, which lets in what this node serves."""

ALLOWED_HEADERS = "authorization, content-type, last-event-id"
ALLOWED_VERBS = "GET, POST, DELETE"
PREFLIGHT_S = 600


PROBES = ("/livez", "/readyz")
"""Whoever asks may know. Probes name a node by its address, or by a name that only they use."""


class Guard:
    """An ASGI application around another one."""

    def __init__(
        self, app: ASGIApp, hosts: Iterable[str], origins: Iterable[str], *, asks_for_tokens: bool, origins_in: str
    ) -> None:
        """hosts: the names under which this node is known. origins: of pages of other sites that may ask. origins_in:
        where an operator adds one.
        """
        self._app, self._asks_for_tokens, self._origins_in = app, asks_for_tokens, origins_in
        self.allow(hosts, origins)

    def allow(self, hosts: Iterable[str], origins: Iterable[str]) -> None:
        """Replace the accepted host names and origins. This applies to every request that arrives from now on."""
        self._origins = frozenset(origin.lower().rstrip("/") for origin in origins)
        self._hosts = frozenset(
            {"localhost", *(host.lower() for host in hosts), *(urlsplit(each).hostname or "" for each in self._origins)}
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        headers = Headers(scope=scope)
        origin = headers.get("origin", "").lower()
        is_listed = origin in self._origins

        async def answer(message: Message) -> None:
            if message["type"] == "http.response.start":
                found = MutableHeaders(raw=message.setdefault("headers", []))
                for name, value in SECURITY_HEADERS.items():
                    found.setdefault(name, value)
                found.setdefault("content-security-policy", POLICY)
                found.setdefault("cache-control", "no-store")
                if is_listed:
                    found["access-control-allow-origin"] = origin
                    found["cross-origin-resource-policy"] = "cross-origin"
                    found.add_vary_header("Origin")
            await send(message)

        if is_listed and scope["method"] == "OPTIONS" and "access-control-request-method" in headers:
            await _preflight(answer)
            return
        try:
            if scope["path"] not in PROBES:
                self._check(scope, headers, origin, is_listed=is_listed)
        except Problem as problem:
            await problems.of(problem)(scope, receive, answer)
            return
        await self._app(scope, receive, answer)

    def _check(self, scope: Scope, headers: Headers, origin: str, *, is_listed: bool) -> None:
        """Raises Problem."""
        has_certificate = bool(scope["state"].get(CERTIFICATE))
        if is_listed or (self._asks_for_tokens and (HEADER in headers or not has_certificate)):
            return
        host = headers.get("host", "")
        if not self._is_known(host):
            raise Problem(
                421,
                "this node is not known by that name",
                f"The request names the host {host[:200]!r}. Use the node's address, or add "
                f"{scope['scheme']}://{host[:200]} to {self._origins_in}.",
            )
        own = f"{scope['scheme']}://{host.lower()}"
        if origin and origin not in (own, _other_scheme(own)):
            raise Problem(
                403,
                "a page of another site may not ask",
                f"The page is of {origin[:200]!r}. Add it to {self._origins_in} if it is yours.",
            )

    def _is_known(self, host: str) -> bool:
        """An address cannot be another site's name."""
        try:
            name = urlsplit(f"//{host}").hostname or ""
        except ValueError:
            return False
        if name in self._hosts or name.endswith(".localhost"):
            return True
        try:
            return bool(ipaddress.ip_address(name))
        except ValueError:
            return False


def _other_scheme(origin: str) -> str:
    """TLS may end before this node."""
    scheme, _, rest = origin.partition("://")
    return f"{'http' if scheme == 'https' else 'https'}://{rest}"


async def _preflight(send: Send) -> None:
    headers = {
        "access-control-allow-methods": ALLOWED_VERBS,
        "access-control-allow-headers": ALLOWED_HEADERS,
        "access-control-max-age": str(PREFLIGHT_S),
    }
    raw = [(name.encode(), value.encode()) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": 204, "headers": raw})
    await send({"type": "http.response.body", "body": b""})
