"""Recognises a database or a server under its different names."""

import os
from contextlib import suppress
from dataclasses import replace
from typing import Any

from sqlalchemy import text

from lockd.workflows.databases import Address, connected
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


def spelled_as_known(settings: Settings, address: Address) -> Address:
    """Returns the address with the host name that the settings use for its server, so that it has one lock name."""
    others = [place for place in settings.known_places if place.engine == "mysql"]
    if address.engine != "mysql" or any(place.resource == address.place.resource for place in others):
        return address
    for place in others:
        with suppress(Failed, TryAgain):  # an unrelated server that is down must not fail this handover
            if _identity(place) == _identity(address):
                return replace(address, host=place.host, port=place.port)
    return address


def _identity(address: Address) -> tuple[Any, ...]:
    with connected(address.place) as connection:
        return tuple(connection.execute(text("SELECT @@hostname, @@port, @@datadir, @@server_id")).one())
