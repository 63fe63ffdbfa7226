"""Recognises the staging and dispatch servers, under whichever host name they are submitted."""

from contextlib import suppress
from dataclasses import replace

from lockd.workflows.databases import Address
from lockd.workflows.databases.identity import is_same_server
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Failed, TryAgain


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
            if is_same_server(location, address):
                return replace(address, host=location.host, port=location.port)
    return address
