"""Masks passwords before data reaches a log, a report, a response or another service.

lockd/passwords.py finds them in a text. This module adds nested data.
"""

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

from lockd.passwords import KEYWORD, MASK, find_password, mask_text

_QUERY = re.compile(r"/[^/@?]*(\?)\w+=")
_SECRET_KEY = re.compile(rf"(?:{KEYWORD}|^-{{1,2}}pass|db_?pass)$", re.IGNORECASE)


def mask_passwords(value: Any) -> Any:
    """Returns a copy of a string, or of JSON-like data, with *** in place of each password."""
    if isinstance(value, str):
        return mask_text(value)
    if isinstance(value, Mapping):
        return {
            mask_passwords(key): MASK if _is_secret(key, each) else mask_passwords(each) for key, each in value.items()
        }
    if isinstance(value, list | tuple):
        return [mask_passwords(each) for each in value]
    return value


def has_password(value: Any) -> bool:
    """Returns whether a string, or JSON-like data, may contain a password."""
    if isinstance(value, Mapping):
        return any((_is_secret(key, each) and each != MASK) or has_password([key, each]) for key, each in value.items())
    if isinstance(value, list | tuple):
        return any(map(has_password, value))
    return isinstance(value, str) and find_password(value, or_guess=True) is not None


def encode_credentials(url: str) -> str:
    """Returns a URL with its user name and password percent-encoded, whether or not they were before.

    Libraries cut a URL at the first @, /, ? or #, and then quote the rest of the password in errors as the host name.
    """
    scheme, separator, rest = url.partition("://")
    query = _QUERY.search(rest)
    end = query.start(1) if query else len(rest)
    credentials, at, server = rest[:end].rpartition("@")
    if scheme.startswith("sqlite"):
        return url
    credentials = ":".join(quote(unquote(part), safe="") for part in credentials.split(":", 1))
    return f"{scheme}{separator}{credentials}{at}{server}" + rest[end:].replace("@", "%40")


def _is_secret(key: object, value: object) -> bool:
    is_scalar = isinstance(value, str | int | float) and not isinstance(value, bool) and value != ""
    return is_scalar and isinstance(key, str) and _SECRET_KEY.search(key[-20:]) is not None
