"""Submits an event over HTTP to another event service, which may be lockd's or Ensembl's."""

import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from lockd.workflows.credentials import ServiceCredentials, is_local
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.steps import TryAgain

TIMEOUT_S: Final = 60


def post(uri: str, event: Mapping[str, Any], id: str, credentials: ServiceCredentials) -> None:
    """Submits an event, with a token if the service asks for one. Submitting the same `id` again changes nothing.

    Raises Rejected or TryAgain, and Failed if the credentials cannot be used.
    """
    request = Request(  # noqa: S310  # settings.py has checked the scheme
        f"{uri.rstrip('/')}/jobs?{urlencode({'id': id})}",
        data=json.dumps(event).encode(),
        headers={"Content-Type": "application/json"},
    )
    try:
        _send(request, credentials)
    except HTTPError as error:
        with error:
            reason = error.read(1000).decode(errors="replace").strip()
        if error.code < 500 and error.code != 429:
            raise Rejected("event", f"{uri} answered {error.code}: {reason}") from None
        raise TryAgain(f"{uri} answered {error.code}: {reason}") from None
    except OSError as error:
        raise TryAgain(f"{uri} does not answer: {getattr(error, 'reason', error)}") from None


def _send(request: Request, credentials: ServiceCredentials) -> None:
    opener = build_opener(
        HTTPSHandler(context=credentials.tls_context() if request.type == "https" else None),
        ProxyHandler({} if is_local(request.full_url) else None),  # a token for this machine must not reach a proxy
    )
    try:
        opener.open(request, timeout=TIMEOUT_S).close()
    except HTTPError as error:
        if error.code != HTTPStatus.UNAUTHORIZED:
            raise
        authorization = credentials.authorization(request.full_url, error.headers.get("WWW-Authenticate", ""))
        if not authorization:
            raise
        error.close()
        request.add_unredirected_header("Authorization", authorization)
        opener.open(request, timeout=TIMEOUT_S).close()
