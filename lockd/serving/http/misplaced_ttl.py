"""Refuses HTTP requests that name a TTL where lockd reads none, because their locks would not expire as asked."""

import json
from urllib.parse import parse_qsl

from starlette.types import Scope

from lockd.serving.errors import Reason, Refused

_NO_EXPIRY = (None, "", 0, "0")


def refuse_misplaced_ttl(scope: Scope, body: bytes, advice: str) -> None:
    """Raises Refused, with this advice, if the query of a request or this JSON body has a TTL."""
    if b"ttl" not in (scope["query_string"] + body).lower():
        return
    for place, fields in ("query", parse_qsl(scope["query_string"].decode("latin-1"))), ("body", _fields_of(body)):
        for name, value in fields:
            if name.lower().startswith("ttl") and value not in _NO_EXPIRY:
                raise Refused(Reason.INVALID_ARGUMENT, f"{name[:100]!r} in the {place} would be ignored. {advice}")


def _fields_of(body: bytes) -> list[tuple[str, object]]:
    """Returns the fields of a JSON object. Some routes accept any body, so anything else has no fields."""
    try:
        value = json.loads(body)
    except ValueError, RecursionError:
        return []
    return list(value.items()) if isinstance(value, dict) else []
