"""Finds the passwords and tokens of a service, so that they can be masked wherever a command prints them."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from lockd.workflows.passwords import is_secret_name, passwords_in_urls, secret_variables
from lockd_client._config import files
from lockd_client._config.settings import ClientArguments, resolve
from lockd_client.errors import InvalidArgument

LENGTH_MIN: Final = 4
"""A shorter value, such as that of FIRST_PASS=1, occurs all over an output. It is masked only after its name."""

_FILE_SETTINGS: Final = ("lockd_token_file", "event_token_file", "smtp_password_file")


def in_environment(declared: Iterable[str] = ()) -> Iterator[str]:
    """Yields the token that lockd's client finds, and the secrets in variables, which include the `declared` ones."""
    named = {name for name in os.environ if is_secret_name(name) or name in declared}
    for name in named.union(secret_variables(os.environ)):
        value = os.environ[name].strip()
        yield from in_urls([value])
        if value and (name in named or not passwords_in_urls(value)):
            yield value if len(value) >= LENGTH_MIN else f"{name}={value}"
    with suppress(InvalidArgument):  # The service's own client reports that.
        client = resolve(ClientArguments(), os.environ)
        yield from filter(None, [client.token])
        yield from _in_file(client.token_file)


def in_settings(values: Mapping[str, Any]) -> Iterator[str]:
    """Yields the passwords in a service's settings, and the present contents of the secret files that they name."""
    yield from in_urls(map(str, values.values()))
    for name in _FILE_SETTINGS:
        yield from _in_file(values.get(name))


def in_urls(texts: Iterable[str]) -> Iterator[str]:
    """Yields the passwords in URLs, except the short ones, which mask_passwords() hides only inside a URL."""
    return (password for text in texts for password in passwords_in_urls(text) if len(password) >= LENGTH_MIN)


def _in_file(path: Path | str | None) -> Iterator[str]:
    if path:
        with suppress(OSError):  # Whatever uses the file reports that.
            yield files.secret(files.read(path)).decode(errors="replace")
