"""Prepares the URIs of databases and other resources before they are sent to a node or a service."""

import os
import re
from collections.abc import Mapping
from typing import Any

from lockd_client.errors import InvalidArgument

_RELATIVE = re.compile(r"(sqlite(?:\+\w+)?:///)(?!/|:memory:$)(.+)", re.IGNORECASE)
_LOGIN = re.compile(
    r"""
    ^(?![^/]*ssh://[^:/]*@[^@]*/)       # In ssh://git@host:org/repo@v1, a path follows the colon.
    ([^/]*://[^:/?#[]*):
    (?!\d+;\w+=)                        # JDBC's properties follow a port, and may contain an @.
    (?: [^/?#]+@                        # As in RFC 3986, the password ends at the last @ before the path.
      | (?!\d+[/,]|\d+\?[^@]*=|[/@])    # What is not a port is a password with an unencoded /, ? or #.
        [^@]+@(?:[^/?#]*@)?
    )
    (?!sha\d+:[0-9a-f]{32})             # IMAGE:TAG@DIGEST names no host.
    """,
    re.VERBOSE,
)
# The path of these URIs is one name, so a / before HOST/NAME can only be a part of the password.
_DATABASE_LOGIN = re.compile(r"^((?:mysql|mariadb|postgres)[\w+]*://[^:/?#[]*):[^?]+@(?=[\w.:\[\]-]+/)", re.IGNORECASE)
_KEYS = "(?:password|passwd|pwd|sslpassword)="
_PASSWORD_PARAMETER = re.compile(f"{_KEYS}.", re.IGNORECASE)
_PASSWORD_PROPERTY = re.compile(rf"; *{_KEYS}(?:\{{(?:[^}}]|\}}\}})*\}}|[^;]+)", re.IGNORECASE)


def without_password(uri: str) -> str:
    """Removes the password after a URI's user name and in its parameters, and leaves every other character as it is.

    The result is the name of a lock, so changing this rule would give one resource two names.
    """
    uri = _PASSWORD_PROPERTY.sub("", _LOGIN.sub(r"\1@", _DATABASE_LOGIN.sub(r"\1@", uri)))
    place, _, query = uri.partition("?")
    if "://" not in place or not query:
        return uri
    parameters = re.split("&(?=[^&]*=)", query)  # Any other & is a part of a value.
    kept = [parameter for parameter in parameters if not _PASSWORD_PARAMETER.match(parameter)]
    return f"{place}?{'&'.join(kept)}" if kept else place


def is_relative(uri: str) -> bool:
    """Returns whether a URI names a SQLite file or folder by a relative path."""
    return _RELATIVE.fullmatch(uri.strip()) is not None


def with_absolute_paths(request: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a request in which a relative source and target start at this process's working directory."""
    resolved = {name: _absolute(request[name]) for name in ("src_uri", "tgt_uri") if request.get(name)}
    return {**request, **resolved}


def _absolute(uri: str) -> str:
    match = _RELATIVE.fullmatch(uri.strip())
    if match is None:
        return uri
    scheme, path = match.groups()
    folder, name = os.path.split(path)
    try:
        # After a symbolic link, only the file system knows where ".." leads.
        folder = os.path.realpath(folder) if os.pardir in folder.split(os.sep) else os.path.abspath(folder)
    except FileNotFoundError:
        raise InvalidArgument(f"{uri} has a relative path, but the working directory has been deleted") from None
    return scheme + os.path.join(folder, name)
