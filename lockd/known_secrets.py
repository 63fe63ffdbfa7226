"""Finds the secrets in an environment, and masks them wherever a command prints them.

lockd/passwords.py recognizes a password by the text around it. This module is for secrets whose values are known.
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from lockd.passwords import KEYWORD, MASK, find_password, password_spans
from lockd_client._config import files
from lockd_client._config.settings import ClientArguments, resolve
from lockd_client.errors import InvalidArgument

PASSWORD_MIN: Final = 4
"""A shorter value, such as that of FIRST_PASS=1, occurs all over an output. It is masked only after its name."""
TOKEN_MIN: Final = 8
"""A shorter value is a setting, as in MAX_TOKENS=4096 or USE_TOKEN=false."""
KEY_MIN: Final = 16
"""A key of no stated kind is often the name of a column, as in SORT_KEY=chromosome."""

_PASSWORD = re.compile(r"(?:password|passwd|_pwd|_pw|(?:^|_|db)pass|^lockd_token)\d*$", re.IGNORECASE)
_TOKEN = re.compile(r"(?:token|secret|api_?key|credential|password|passphrase)s?(?![a-z])", re.IGNORECASE)
_KEY = re.compile(r"keys?(?![a-z])", re.IGNORECASE)
_NO_SECRET = re.compile(r"_(?:file|path|dir|directory|name)$|^lockd_(?:run_)?key$", re.IGNORECASE)
_FIELD_NAME = rf"""(?i:{KEYWORD}|-pass)(?=["']?[ ]?[:=])"""


def password_variables(environment: Mapping[str, str]) -> list[str]:
    """Returns the names of the variables that contain a password, or lockd's access token."""
    return [
        name
        for name, value in environment.items()
        if _PASSWORD.search(name) or (name != "PATH" and find_password(value, or_guess=True))
    ]


def secret_variables(environment: Mapping[str, str]) -> set[str]:
    """Returns the names of the variables that contain a password, a token or a key."""
    return {*password_variables(environment), *(name for name in environment if _is_token(name, environment[name]))}


def _is_token(name: str, value: str) -> bool:
    kinds = (_TOKEN, TOKEN_MIN), (_KEY, KEY_MIN)
    if _NO_SECRET.search(name) or not any(kind.search(name) and len(value) >= least for kind, least in kinds):
        return False
    return not (os.path.isabs(value) and os.path.exists(value))  # A key in Base64 can also begin with a slash.


def in_environment(environment: Mapping[str, str], declared: Collection[str] = ()) -> Iterator[str]:
    """Yields the token that lockd's client finds, and the secrets in variables, which include the `declared` ones."""
    yield from in_variables(environment, declared)
    with suppress(InvalidArgument):  # The caller's own client reports that.
        client = resolve(ClientArguments(), environment)
        yield from filter(None, [client.token])
        yield from in_file(client.token_file)


def in_file(path: Path | str | None) -> Iterator[str]:
    """Yields the present content of a file that contains one secret, if it can be read."""
    if path:
        with suppress(OSError):  # Whatever uses the file reports that.
            yield files.secret(files.read(path)).decode(errors="replace")


def in_variables(environment: Mapping[str, str], declared: Collection[str] = ()) -> Iterator[str]:
    """Yields the texts to mask for the secret variables, and for the `declared` ones whatever their names."""
    for name in secret_variables(environment) | (environment.keys() & declared):
        value = environment[name].strip()
        yield from in_urls(value)
        is_whole = name in declared or _PASSWORD.search(name) or _is_token(name, value)
        if value and (is_whole or not any(password_spans(value))):
            yield value if len(value) >= PASSWORD_MIN else f"{name}={value}"
            # A key of several lines is often printed with other line ends, as by `echo $KEY` or in JSON.
            yield from (line for line in map(str.strip, value.splitlines()) if len(line) >= TOKEN_MIN)


def in_urls(*texts: str) -> set[str]:
    """Returns the passwords of URLs, as written and decoded. Short ones are left to be masked inside their URL."""
    written = [text[start:end] for text in texts for start, end in password_spans(text)]
    return {password for password in (*written, *map(unquote, written)) if len(password) >= PASSWORD_MIN}


def mask_known(text: str, secrets: Collection[str], *, is_cut: bool) -> str:
    """Masks each of `secrets` wherever it occurs. If the text `is_cut` inside of one, that part is dropped."""
    # An output has replacement characters where a variable has surrogates for bytes that are not UTF-8.
    decoded = {secret.encode(errors="surrogateescape").decode(errors="replace") for secret in secrets}
    longest_first = sorted(filter(None, {*secrets, *decoded}), key=len, reverse=True)
    if not longest_first:
        return text
    beginnings = (secret[:size] for secret in longest_first for size in range(1, len(secret)))
    begun = max(filter(text.endswith, beginnings), key=len, default="") if is_cut else ""
    whole = "|".join(map(re.escape, longest_first))
    # A secret may be a word such as `password`. As the name of a field it stays, or that field's value would be shown.
    pattern = rf"{re.escape(begun)}\Z|({_FIELD_NAME})|({whole})"
    return re.sub(pattern, lambda found: MASK if found[2] else found[1] or "", text)
