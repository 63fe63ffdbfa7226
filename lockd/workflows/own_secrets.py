"""Finds the passwords and tokens of a service, so that they can be masked wherever a command prints them."""

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from lockd.known_secrets import in_urls, in_variables
from lockd_client._config import files
from lockd_client._config.settings import ClientArguments, resolve
from lockd_client.errors import InvalidArgument

_FILE_SETTINGS: Final = ("lockd_token_file", "event_token_file", "smtp_password_file")


def in_environment(declared: Collection[str] = ()) -> Iterator[str]:
    """Yields the token that lockd's client finds, and the secrets in variables, which include the `declared` ones."""
    yield from in_variables(os.environ, declared)
    with suppress(InvalidArgument):  # The service's own client reports that.
        client = resolve(ClientArguments(), os.environ)
        yield from filter(None, [client.token])
        yield from _in_file(client.token_file)


def in_settings(values: Mapping[str, Any]) -> Iterator[str]:
    """Yields the passwords in a service's settings, and the present contents of the secret files that they name."""
    yield from in_urls(*map(str, values.values()))
    for name in _FILE_SETTINGS:
        yield from _in_file(values.get(name))


def _in_file(path: Path | str | None) -> Iterator[str]:
    if path:
        with suppress(OSError):  # Whatever uses the file reports that.
            yield files.secret(files.read(path)).decode(errors="replace")
