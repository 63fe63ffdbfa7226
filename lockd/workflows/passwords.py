"""Masks passwords before data reaches a log, a report, a response or another service.

lockd/passwords.py finds them in a text. This module adds nested data, text that is cut off, and the environment.
"""

import json
import re
from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import quote, unquote

from lockd.passwords import HOST, KEYWORD, MASK, NO_PASSWORD, USER, find_password, mask_text, password_spans

_FIELD_NAME = rf"""(?i:{KEYWORD}|-pass)(?=["']?[ ]?[:=])"""
_ENDS_USER = re.compile(rf"@{HOST}(?:[/?\s]|:\d)")
_SEPARATOR = re.compile("[:=]")
_QUERY = re.compile(r"/[^/@?]*(\?)\w+=")
_SECRET_KEY = re.compile(rf"(?:{KEYWORD}|^-{{1,2}}pass|db_?pass)$", re.IGNORECASE)
_SECRET_VARIABLE = re.compile(r"(?:password|passwd|_pwd|_pw|(?:^|_|db)pass|^lockd_token)\d*$", re.IGNORECASE)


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


def mask_known(text: str, secrets: Collection[str], *, is_cut: bool) -> str:
    """Masks each of `secrets` wherever it occurs. If the text `is_cut` inside of one, that part is dropped."""
    longest_first = sorted(filter(None, secrets), key=len, reverse=True)
    if not longest_first:
        return text
    beginnings = (secret[:size] for secret in longest_first for size in range(1, len(secret)))
    begun = max(filter(text.endswith, beginnings), key=len, default="") if is_cut else ""
    whole = "|".join(map(re.escape, longest_first))
    # A secret may be a word such as `password`. As the name of a field it stays, or that field's value would be shown.
    pattern = rf"{re.escape(begun)}\Z|({_FIELD_NAME})|({whole})"
    return re.sub(pattern, lambda found: MASK if found[2] else found[1] or "", text)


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


def secret_variables(environment: Mapping[str, str]) -> list[str]:
    """Returns the names of the environment variables that hold a password, or lockd's access token."""
    return [
        name for name, value in environment.items() if is_secret_name(name) or (name != "PATH" and has_password(value))
    ]


def is_secret_name(variable: str) -> bool:
    """Returns whether the name of an environment variable says that its whole value is a secret."""
    return _SECRET_VARIABLE.search(variable) is not None


def passwords_in_urls(text: str) -> set[str]:
    """Returns the passwords of the URLs in a text, both as they are written and decoded."""
    return {each for start, end in password_spans(text) for each in (text[start:end], unquote(text[start:end]))}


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
