"""Calls the handover and event services over HTTP, using only the standard library.

Every call is safe to repeat, because requests that change something carry an id. So a call that gets no response is
retried until its timeout.
"""

import http.client
import json
import os
import ssl
import time
import urllib.error
import urllib.request
import warnings
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import timedelta
from random import random
from typing import Any, ClassVar
from urllib.parse import quote, unquote, urlencode, urlsplit

from lockd_client._arguments import seconds
from lockd_client._config import files
from lockd_client._config.endpoints import is_loopback
from lockd_client._config.settings import ClientArguments, resolve
from lockd_client._rpc.credentials import Credentials
from lockd_client.errors import InvalidArgument, LimitReached, LockdError, PermissionDenied, Unauthenticated

TIMEOUT_S = 30.0
TRIES = 3
"""By default, at least this many attempts fit into the timeout."""
PAUSE_S = 0.2
"""The backoff before the second attempt, which doubles for each further one."""
PAUSE_MAX_S = 5.0
REASON_MAX = 1000
"""The maximum number of characters that an exception quotes from the service's error message."""

_TOO_LONG = "the oldest entries do not fit. `lockd event list` and `lockd handover list` show any number, with -n"
_TRANSIENT = frozenset({429, 502, 503, 504})


class ServiceError(LockdError):
    """The call failed in the service. Check the service's log.

    Attributes:
        status: The HTTP status of the response, or 0 if there was none.
    """

    default_reason: ClassVar[str] = "SERVICE_FAILED"

    def __init__(self, last_error: str = "", *, status: int = 0) -> None:
        super().__init__(last_error)
        self.status = status


class NotTaken(InvalidArgument):
    """The service rejected the request, and nothing was changed."""


class NotFound(ServiceError, LookupError):
    """The service has no such item. It may have been deleted, or uri may point to another service."""

    default_reason = "NOT_FOUND"


class Conflict(ServiceError):
    """The request conflicts with the current state, and nothing was changed."""

    default_reason = "CONFLICT"


class NoAnswer(ServiceError):
    """The service did not respond in time. Check that it is running (`lockd handover serve` or `lockd event serve`),
    and that uri points to it.
    """

    default_reason = "UNAVAILABLE"


class Service:
    """A JSON client for one HTTP service. It is thread-safe, and keeps no connections open.

    Credentials that `access` omits come from the environment or client.toml. At least `attempts` attempts fit into
    `timeout`. Failed calls raise LockdError, and the constructor raises InvalidArgument for an invalid setting.
    """

    def __init__(self, uri: str, timeout: float | timedelta, access: ClientArguments, *, attempts: int = TRIES) -> None:
        self._attempts = attempts
        self.uri = _checked_uri(uri)
        self._timeout = seconds(timeout, "timeout", allow_zero=False)
        if self._timeout > 86_400:
            raise InvalidArgument(f"timeout must be at most 86400 seconds, not {self._timeout:g}")
        parts = urlsplit(self.uri)
        settings = resolve(replace(access, host="localhost"), os.environ)
        if parts.scheme == "http":  # ignore the TLS settings, which may be meant for lockd itself
            settings = replace(settings, cacert=None, cert=None, key=None)
        endpoint = f"{parts.hostname}:{parts.port or 80}"
        self._is_local = is_loopback(endpoint)
        self._credentials = Credentials(settings)
        if parts.scheme == "http" and self._credentials.metadata and not (settings.insecure or self._is_local):
            raise InvalidArgument(
                f"the access token would be sent to {endpoint} in clear text: use https://, or insecure=True "
                "(LOCKD_INSECURE=1) on a trusted network"
            )

    def get(self, *path: str, **query: str | None) -> Any:
        return self._ask("GET", path, query, None)

    def post(self, *path: str, body: Mapping[str, Any], **query: str | None) -> Any:
        """Sends a POST request. The body or the query must have an id, so that a retry takes effect only once."""
        return self._ask("POST", path, query, json.dumps(body).encode())

    def delete(self, *path: str, **query: str | None) -> Any:
        """Sends a DELETE request. Returns None if a retry finds that an earlier attempt has already succeeded."""
        return self._ask("DELETE", path, query, None)

    def _ask(self, method: str, path: tuple[str, ...], query: Mapping[str, str | None], body: bytes | None) -> Any:
        url = self.uri + "/".join(quote(part, safe="") for part in path)
        if fields := {name: value for name, value in query.items() if value is not None}:
            url += "?" + urlencode(fields)
        end, pause, tried = time.monotonic() + self._timeout, PAUSE_S, 0
        while True:
            tried += 1
            wait = pause * (1 + random())
            left = end - time.monotonic()
            try:
                return self._attempt(method, url, body, max(min(left, self._timeout / self._attempts), 0.001))
            except urllib.error.HTTPError as error:
                with error:
                    if method == "DELETE" and error.code == 404 and tried > 1:
                        return None
                    failure = _failure(error)
                    if error.code not in _TRANSIENT:
                        raise failure from None
                    wait = max(wait, _retry_after(error))
            except (OSError, http.client.HTTPException) as error:
                reason = getattr(error, "reason", error)
                if isinstance(reason, ssl.SSLCertVerificationError):
                    raise NoAnswer(f"its certificate is not trusted: {reason.verify_message}; set cacert=") from None
                failure = NoAnswer(f"{self.uri}: {reason or type(reason).__name__}")
            if time.monotonic() + wait >= end:
                raise failure
            time.sleep(wait)
            pause = min(pause * 2, PAUSE_MAX_S)

    def _attempt(self, method: str, url: str, body: bytes | None, timeout: float) -> Any:
        """Sends one request and parses its JSON response. Network and HTTP errors are left to the caller."""
        self._credentials.reload()
        headers = {
            "Accept": "application/json",
            **{name.title(): value for name, value in self._credentials.metadata or ()},
        }
        if body is not None:
            headers["Content-Type"] = "application/json"
        handlers: list[Any] = [_NoRedirects]
        if self._is_local:
            handlers.append(urllib.request.ProxyHandler({}))  # a local service needs no proxy
        if url.startswith("https:"):
            handlers.append(urllib.request.HTTPSHandler(context=self._context()))
        request = urllib.request.Request(url, body, headers, method=method)  # noqa: S310 - http or https: _checked_uri
        with urllib.request.build_opener(*handlers).open(request, timeout=timeout) as answer:
            content = answer.read()
        is_cut = 'rel="next"' in answer.headers.get("Link", "")
        if reason := _TOO_LONG if is_cut else unquote(answer.headers.get("Lockd-Missing", "")):
            warnings.warn(f"The list from {url} is incomplete: {reason}", RuntimeWarning, stacklevel=5)
        try:
            return json.loads(content)
        except ValueError:
            raise ServiceError(f"{self.uri} did not respond with JSON: is it another service?") from None

    def _context(self) -> ssl.SSLContext:
        pem = self._credentials.pem
        context = ssl.create_default_context(cadata=pem.cacert.decode() if pem else None)
        if pem and pem.cert and pem.key:
            files.load_chain(context, pem.cert, pem.key, password="")
        return context


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Disables redirects, which could send the access token to another host."""

    def redirect_request(self, *_arguments: Any) -> None:
        return None


def _checked_uri(uri: object) -> str:
    """Validates the base URI of a service, and returns it with a trailing slash."""
    form = "it must have the form http://HOST:PORT/ or https://HOST:PORT/"
    if not isinstance(uri, str):
        raise InvalidArgument(f"uri is not a string; {form}")
    try:
        parts = urlsplit(uri)
        known = parts.scheme in ("http", "https") and parts.hostname and (parts.port is None or parts.port > 0)
    except ValueError:
        known = False
    if not known or not uri.isprintable() or " " in uri or parts.query or parts.fragment:
        raise InvalidArgument(f"uri does not name a service: {form}")
    if "@" in parts.netloc:
        raise InvalidArgument(f"uri contains a user or a password; {form}. Use token= to authenticate")
    return uri if uri.endswith("/") else uri + "/"


def _failure(error: urllib.error.HTTPError) -> LockdError:
    """Converts an HTTP error to the exception for its status, with the service's message."""
    text = _error_text(error)
    refusals: dict[int, Callable[[str], LockdError]] = {
        400: NotTaken,
        401: Unauthenticated,
        403: PermissionDenied,
        413: NotTaken,
        415: NotTaken,
        422: NotTaken,
        429: LimitReached,
    }
    if make := refusals.get(error.code):
        return make(text)
    if 300 <= error.code < 400:
        return ServiceError(
            f"it redirects to another address: {error.headers.get('Location', 'unknown')}", status=error.code
        )
    kinds: dict[int, type[ServiceError]] = {404: NotFound, 409: Conflict, 502: NoAnswer, 503: NoAnswer, 504: NoAnswer}
    return kinds.get(error.code, ServiceError)(text, status=error.code)


def _error_text(error: urllib.error.HTTPError) -> str:
    try:
        content = error.read(64 * 1024).decode(errors="replace")
    except OSError, http.client.HTTPException:
        content = ""
    try:
        found = json.loads(content)
        text = next(str(found[name]) for name in ("error", "detail", "message", "title") if found.get(name))
    except ValueError, AttributeError, StopIteration:
        text = f"{error.code} {error.reason}"
    return text[:REASON_MAX]


def _retry_after(error: urllib.error.HTTPError) -> float:
    value = error.headers.get("Retry-After", "")
    return float(value) if value.isascii() and value.isdecimal() else 0.0
