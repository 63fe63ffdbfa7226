"""Finds the passwords and tokens in a service's settings, so that they can be masked wherever a command prints them."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from lockd.known_secrets import in_file, in_urls

_FILE_SETTINGS: Final = ("lockd_token_file", "event_token_file", "smtp_password_file")


def in_settings(values: Mapping[str, Any]) -> Iterator[str]:
    """Yields the passwords in a service's settings, and the present contents of the secret files that they name."""
    yield from in_urls(*map(str, values.values()))
    for name in _FILE_SETTINGS:
        yield from in_file(values.get(name))
