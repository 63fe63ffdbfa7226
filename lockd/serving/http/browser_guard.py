"""Protects the HTTP port from cross-site requests and DNS rebinding, and adds security headers to every response.

Any web page that an operator has open can send requests to a node that the operator's machine can reach. Such a page
must not be able to take or break locks. A request must therefore come from one of this node's own pages or from a
listed origin. It must also use a known host name, because another site's name could be made to resolve to this node.

When access tokens are required, two kinds of request skip these checks. A request with a token was sent on purpose,
because browsers never add a bearer token by themselves. A request with neither a token nor a client certificate is
refused anyway. When tokens are not required, an Authorization header proves nothing, because any page can invent one.
"""

import ipaddress
from collections.abc import Iterable
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from lockd.serving.http import problems
from lockd.serving.http.calls import CERTIFICATE
from lockd.serving.http.problems import Problem
from lockd.serving.identity import HEADER

SECURITY_HEADERS = {
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
}
POLICY = "default-src 'none'; frame-ancestors 'none'"
"""The default Content-Security-Policy, which allows nothing. HTML pages set their own, which allows this node's files.
"""

ALLOWED_HEADERS = "authorization, content-type, last-event-id"
ALLOWED_VERBS = "GET, POST, DELETE"
PREFLIGHT_S = 600


PROBES = ("/livez", "/readyz")
"""The paths that skip the host and origin checks. They are public, and probes may use a host name unknown to the node.
"""


class BrowserGuard:
    """Wraps an ASGI application to check the Host and Origin of requests, and to answer CORS preflights."""

    def __init__(
        self, app: ASGIApp, hosts: Iterable[str], origins: Iterable[str], *, requires_tokens: bool, origins_in: str
    ) -> None:
        """Wraps `app`. `hosts` are this node's names, and `origins` are the other sites whose pages may call it.

        `origins_in` names the setting that lists the origins, for use in error messages.
        """
        self._app, self._requires_tokens, self._origins_in = app, requires_tokens, origins_in
        self.allow(hosts, origins)

    def allow(self, hosts: Iterable[str], origins: Iterable[str]) -> None:
        """Replaces the accepted host names and origins for all later requests."""
        self._origins = frozenset(origin.lower().rstrip("/") for origin in origins)
        self._hosts = frozenset(
            {
                "localhost",
                *(host.lower() for host in hosts),
                *(urlsplit(origin_url).hostname or "" for origin_url in self._origins),
            }
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        headers = Headers(scope=scope)
        origin = headers.get("origin", "").lower()
        is_listed = origin in self._origins

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                response_headers = MutableHeaders(raw=message.setdefault("headers", []))
                for name, value in SECURITY_HEADERS.items():
                    response_headers.setdefault(name, value)
                response_headers.setdefault("content-security-policy", POLICY)
                response_headers.setdefault("cache-control", "no-store")
                if is_listed:
                    response_headers["access-control-allow-origin"] = origin
                    response_headers["cross-origin-resource-policy"] = "cross-origin"
                    response_headers.add_vary_header("Origin")
            await send(message)

        if is_listed and scope["method"] == "OPTIONS" and "access-control-request-method" in headers:
            await _preflight(send_with_headers)
            return
        try:
            if scope["path"] not in PROBES:
                self._check(scope, headers, origin, is_listed=is_listed)
        except Problem as problem:
            await problems.to_response(problem)(scope, receive, send_with_headers)
            return
        await self._app(scope, receive, send_with_headers)

    def _check(self, scope: Scope, headers: Headers, origin: str, *, is_listed: bool) -> None:
        """Rejects a request with a Problem if it names an unknown host or comes from another site's page."""
        has_certificate = bool(scope["state"].get(CERTIFICATE))
        if is_listed or (self._requires_tokens and (HEADER in headers or not has_certificate)):
            return
        host = headers.get("host", "")
        if not self._is_known(host):
            raise Problem(
                421,
                "unknown host name",
                f"The request names the host {host[:200]!r}. Use the node's address, or add "
                f"{scope['scheme']}://{host[:200]} to {self._origins_in}.",
            )
        own = f"{scope['scheme']}://{host.lower()}"
        if origin and origin not in (own, _other_scheme(own)):
            raise Problem(
                403,
                "cross-origin request refused",
                f"The request comes from the origin {origin[:200]!r}. If you trust it, add it to {self._origins_in}.",
            )

    def _is_known(self, host: str) -> bool:
        """Returns whether a Host header names this node. An IP address always passes, because it cannot be rebound."""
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
    """Returns the origin with http and https swapped, because a proxy in front of the node may terminate TLS."""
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
