"""Masks passwords before data reaches a log, a report, a response or another service.

lockd/passwords.py finds them in a text. This module adds nested data, and text that is cut off.
"""

import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

from lockd.passwords import HOST, KEYWORD, MASK, NO_PASSWORD, USER, find_password, mask_text

_ENDS_USER = re.compile(rf"@{HOST}(?:[/?\s]|:\d)")
_SEPARATOR = re.compile("[:=]")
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


def mask_unfinished(text: str, *, is_cut: bool) -> str:
    """Masks the start of a password whose end is missing from the text, so that mask_passwords() cannot recognize it.

    `is_cut` says that the text is likely to stop in the middle of a line. Every password follows a colon or an equals
    sign, so the last line is then shown only up to the first of those. Otherwise only an unfinished URL is masked.
    A last line that is a whole JSON object or array was not cut, so it is kept.
    """
    last_line = max(text.rfind("\n"), text.rfind("\r")) + 1
    if _is_json(text[last_line:]):
        return mask_unfinished(text[:last_line], is_cut=is_cut) + text[last_line:]
    if is_cut and (separator := _SEPARATOR.search(text, last_line)):
        return mask_unfinished(text[: separator.start()], is_cut=True) + separator[0]
    # If two streams share a pipe, whole lines of one can follow the unfinished line of the other.
    user = USER.match(text, max(text.rfind("://"), 0 if is_cut else last_line))
    if not user or " " in user[1] or NO_PASSWORD.match(text, user.end()) or _ENDS_USER.search(text, user.end()):
        return text
    _, newline, later_lines = text[user.end() : last_line].partition("\n")
    return text[: user.end()] + MASK + newline + later_lines


def _is_json(text: str) -> bool:
    try:
        return isinstance(json.loads(text), dict | list)
    except ValueError, RecursionError:
        return False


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
