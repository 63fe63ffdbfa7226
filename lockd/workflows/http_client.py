"""Sends the HTTP requests with which a workflow calls another service."""

import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

import httpx

from lockd.workflows.credentials import ServiceCredentials, is_local
from lockd.workflows.databases.interruption import current_scope, shut_down
from lockd.workflows.databases.waits import Wait, waiting
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Failed, TryAgain

CONNECT_S = 10.0
RESPONSE_S = 60.0
RESPONSE_MAX = 64 * 2**20  # bytes; a list of thousands of jobs takes several MiB


class Unreachable(TryAgain):
    """No connection to a service could be made."""


class Untrusted(Failed):
    """A service's certificate could not be verified."""


@dataclass(slots=True)
class Challenge:
    """Remembers how a service has asked for a token, so that polling it does not fill its audit log with refusals."""

    header: str | None = None


def send(
    name: str,
    method: str,
    url: str,
    body: Mapping[str, Any] | None,
    credentials: ServiceCredentials,
    *,
    takes_token: bool,
    timeout: float = RESPONSE_S,
    challenge: Challenge | None = None,
) -> tuple[httpx.Response, str]:
    """Sends a request with a JSON body, and returns the response, whatever its status, and its text.

    `name` appears in messages, like `the datacheck service`. With `takes_token`, a 401 is answered with a token.
    Raises TryAgain if there is no answer, and Failed if the service is not trusted or the credentials cannot be used.
    """
    request = partial(_request, f"{name} at {mask_passwords(url)}", method, url, body, credentials, timeout)
    challenge = challenge or Challenge()
    if challenge.header is not None:
        return request(credentials.authorization(url, challenge.header) or "")
    response, text = request()
    if response.status_code == httpx.codes.UNAUTHORIZED and takes_token:
        header = response.headers.get("WWW-Authenticate", "")
        if authorization := credentials.authorization(url, header):
            challenge.header = header
            return request(authorization)
    return response, text


def _request(
    service: str,
    method: str,
    url: str,
    body: Mapping[str, Any] | None,
    credentials: ServiceCredentials,
    timeout: float,
    authorization: str = "",
) -> tuple[httpx.Response, str]:
    # Some services require Content-Type even in a GET request.
    headers = {"Accept": "application/json", "Content-Type": "application/json"}
    if authorization:
        headers["Authorization"] = authorization
    content = None if body is None else json.dumps(body).encode()
    # A POST is left to finish, because a rollback must know whether it has started a job.
    extensions = {"trace": _make_interruptible} if method == "GET" else {}
    try:
        with (
            waiting(Wait(service)),
            httpx.Client(
                timeout=httpx.Timeout(timeout, connect=min(timeout, CONNECT_S)),
                follow_redirects=method == "GET" and not authorization,
                verify=credentials.tls_context() if url.lower().startswith("https:") else _default_tls(),
                trust_env=not is_local(url),  # a request to this machine must not go through a proxy
            ) as client,
            client.stream(method, url, content=content, headers=headers, extensions=extensions) as response,
        ):
            return response, _read(response)
    except httpx.HTTPError as error:
        if untrusted := _verification_error(error):
            raise Untrusted(
                f"the certificate of {service} is not trusted ({untrusted.verify_message}); "
                "check the host name, or set services_cacert"
            ) from None
        kind = Unreachable if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout) else TryAgain
        raise kind(f"{service} does not answer: {error or type(error).__name__}") from None


def _make_interruptible(event: str, details: Mapping[str, Any]) -> None:
    """Lets a cancellation shut down the socket that httpx has just connected."""
    if event.endswith(("connect_tcp.complete", "start_tls.complete")) and (scope := current_scope.get()):
        scope.interrupts["http"] = partial(shut_down, details["return_value"].get_extra_info("socket"))


@cache
def _default_tls() -> ssl.SSLContext:
    """Returns the context for redirects from plain HTTP. It is shared because loading the CAs is slow."""
    return httpx.create_ssl_context()


def _verification_error(error: BaseException | None) -> ssl.SSLCertVerificationError | None:
    while error is not None and not isinstance(error, ssl.SSLCertVerificationError):
        error = error.__cause__ or error.__context__
    return error


def _read(response: httpx.Response) -> str:
    content = bytearray()
    for part in response.iter_bytes():
        content += part
        if len(content) > RESPONSE_MAX:
            raise httpx.DecodingError(f"its answer has more than {RESPONSE_MAX // 2**20} MiB")
    return content.decode(errors="replace")
