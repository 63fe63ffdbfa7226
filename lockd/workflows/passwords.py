"""Finds and masks passwords before text reaches a log, a report, a response or another service.

People do not always percent-encode a password, so it may contain @, /, ? or spaces, and a user name may contain @.
Where text is ambiguous, too much is masked rather than too little.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any
from urllib.parse import quote, unquote

MASK = "***"

_SEARCH_MAX = 512  # characters to search for the end of a password that itself contains "://"
_NAME = r"(?:password|passwd|pwd)"
_FIELD_NAME = rf"""(?i:{_NAME}|-pass)(?=["']?[ ]?[:=])"""
_HOST = r"(?:[\w.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])"

_SUSPECT = re.compile("@|pass|pwd", re.IGNORECASE)
"""Nothing is masked in a text without this. Searching for it first saves a second on an event with 100,000 IDs."""
_USER = re.compile(r"://([^:/\[\n]{0,256}):")
_NO_PASSWORD = re.compile(r"\d{0,5}(?:[/\s,;)'\"]|[.:](?:\s|$)|$)")  # a port, or a colon that ends a clause
# In a report of a wait or a deadlock, a database's lock name is followed by an owner, such as ann@web1:812.
_LOCK_BEFORE_OWNER = re.compile(r"\d{1,5}/[^\s@]*(?:, held by | -> )")
_BEFORE_SERVER = re.compile(rf"@(?={_HOST}(?:[/?]|:\d))")
_ENDS_USER = re.compile(rf"@{_HOST}(?:[/?\s]|:\d)")
_SEPARATOR = re.compile("[:=]")
_WORD = re.compile(r"\S*")
_QUERY = re.compile(r"/[^/@?]*(\?)\w+=")
_SECRET_KEY = re.compile(rf"(?:{_NAME}|^-{{1,2}}pass|db_?pass)$", re.IGNORECASE)
_SECRET_VARIABLE = re.compile(r"(?:password|passwd|_pwd|_pw|(?:^|_|db)pass|^lockd_token)\d*$", re.IGNORECASE)
_QUOTED = r"""(?:"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*')"""
_ASSIGNMENTS = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"([?&]\w{{0,20}}{_NAME}=)[^&\n]*",  # a URL query
        rf"(;\w{{0,20}}{_NAME}=)[^;\n]*",  # an ODBC or DBI connection string
        rf"({_NAME}=)(?:{_QUOTED}|[^\s&;]+)",  # libpq, a command line, an environment variable
        rf"""((?:{_NAME}|-pass)["']?[ ]?(?::|=>)[ ]?(["']))(?:(?!\2)[^\\\n]|\\.)*""",  # JSON, YAML, Perl
        rf"((?<![^\s'\"])[\w.-]{{1,64}}:)(?!//)\S{{1,128}}(?=@{_HOST}(?:/|:\d))",  # an address without a scheme
    )
]


def mask_passwords(value: Any) -> Any:
    """Returns a copy of a string, or of JSON-like data, with *** in place of each password."""
    if isinstance(value, str):
        if not _SUSPECT.search(value):
            return value
        text = _mask_urls(value)
        for pattern in _ASSIGNMENTS:
            text = pattern.sub(rf"\1{MASK}", text)
        return text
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
    user = _USER.match(text, max(text.rfind("://"), 0 if is_cut else last_line))
    if not user or " " in user[1] or _NO_PASSWORD.match(text, user.end()) or _ENDS_USER.search(text, user.end()):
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
    """Returns True if mask_passwords() would mask something in a string or in JSON-like data."""
    return bool(mask_passwords(value) != value)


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
    return {each for start, end in _password_spans(text) for each in (text[start:end], unquote(text[start:end]))}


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


def _mask_urls(text: str) -> str:
    parts, position = [], 0
    for start, end in _password_spans(text):
        parts += [text[position:start], MASK]
        position = end
    return "".join([*parts, text[position:]])


def _password_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yields the start and the end of the password of each URL."""
    position = 0
    for user in _USER.finditer(text):
        if user.start() >= position and (length := _password_length(text, user)):
            position = user.end() + length
            yield user.end(), position


def _password_length(text: str, user: re.Match[str]) -> int:
    """Returns the length of the password that follows `://USER:`, or 0 if what follows is not one."""
    start = user.end()
    next_url = text.find("://", start)
    rest = text[start:] if next_url < 0 else text[start:next_url]
    if _LOCK_BEFORE_OWNER.match(rest):
        return 0
    has_space = " " in user[1]
    looks_harmless = has_space or _NO_PASSWORD.match(rest) is not None
    if "@" not in rest and not looks_harmless:
        rest = text[start : start + _SEARCH_MAX]
    # The clearest end is an @ before HOST/ or HOST:PORT. The password ends at the last @ of that word.
    servers = [found.start() for found in _BEFORE_SERVER.finditer(rest)]
    if servers or looks_harmless:
        word = _WORD.match(rest, servers[-1] if servers else 0)
        assert word is not None
        return max(rest.rfind("@", 0, word.end()), 0)
    return max(rest.partition("\n")[0].rfind("@"), 0)
