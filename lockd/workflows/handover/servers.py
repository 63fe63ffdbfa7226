"""Decides whether two addresses mean the same database or server, although their host names differ."""

import os
from contextlib import suppress
from dataclasses import replace
from typing import Any

from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from lockd.workflows.databases.connections import SERVER_IDENTITY
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Failed, TryAgain


def is_same_database(one: Address, other: Address) -> bool:
    """Returns True if both addresses name one database, even through a link or a host alias.

    Raises Failed, TryAgain.
    """
    if one.engine != other.engine:
        return False
    if one.resource == other.resource:
        return True
    if one.engine == "sqlite":
        return os.path.exists(one.path) and os.path.exists(other.path) and os.path.samefile(one.path, other.path)
    return one.name.lower() == other.name.lower() and _identity(one) == _identity(other)


def is_on_known_server(settings: Settings, address: Address) -> bool:
    """Returns True if the address names a staging or dispatch server exactly as the settings do."""
    known = {location.resource for location in settings.known_locations}
    return address.engine == "mysql" and address.location.resource in known


def with_known_host(settings: Settings, address: Address) -> Address:
    """Returns the address with the host name that the settings use for its server, so that it has one lock name."""
    others = [location for location in settings.known_locations if location.engine == "mysql"]
    if address.engine != "mysql" or is_on_known_server(settings, address):
        return address
    for location in others:
        with suppress(Failed, TryAgain):  # an unrelated server that is down must not fail this handover
            if _identity(location) == _identity(address):
                return replace(address, host=location.host, port=location.port)
    return address


def _identity(address: Address) -> tuple[Any, ...]:
    with connected(address.location) as connection:
        return tuple(connection.execute(text(SERVER_IDENTITY)).one())
