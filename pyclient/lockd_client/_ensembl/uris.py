"""Resolves the relative SQLite paths in a handover request, which the service cannot do for its caller."""

import os
import re
from collections.abc import Mapping
from typing import Any

from lockd_client.errors import InvalidArgument

_RELATIVE = re.compile(r"(sqlite(?:\+\w+)?:///)(?!/|:memory:$)(.+)", re.IGNORECASE)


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
