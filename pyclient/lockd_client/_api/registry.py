"""Keeps track of the clients in this process, so that `lockd.testing` can point them at a test's server."""

import os
import weakref
from collections.abc import Callable
from typing import Any

from lockd_client._config.settings import ClientArguments, Settings, resolve

redirect: Callable[[Any, ClientArguments, Settings], Settings] | None = None
"""While a test's server runs, this function chooses the settings of each new client."""

_clients: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()  # A subclass may be unhashable.


def settings_for(client: object, given: ClientArguments) -> Settings:
    """Returns the settings of a client that is being created. Raises InvalidArgument if one is invalid."""
    settings, choose = resolve(given, os.environ), redirect
    return settings if choose is None else choose(client, given, settings)


def add(client: object) -> None:
    _clients[id(client)] = client


def clients() -> list[Any]:
    """Returns all clients that have not been garbage-collected, including closed ones."""
    return [client for reference in _clients.valuerefs() if (client := reference()) is not None]
