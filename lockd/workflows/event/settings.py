"""The settings that only the event service has."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from lockd.config.values import ConfigError
from lockd.known_secrets import in_environment, in_urls
from lockd.workflows import own_secrets
from lockd.workflows.credentials import ServiceCredentials
from lockd.workflows.event import lookups
from lockd.workflows.event.lookups import Lookups
from lockd.workflows.settings import BadSetting, get_int, get_text

NAMES: Final[Mapping[str, str]] = {
    "event_lookup_file": "JSON file with the processes that each type of event starts (default: event_lookup.json)",
    "process_lookup_file": "JSON file that defines the processes (default: process_lookup.json)",
    "event_lookup": "older name of event_lookup_file (default: event_lookup.json)",
    "process_lookup": "older name of process_lookup_file (default: process_lookup.json)",
    "commands_at_once": "maximum number of commands that one process runs at a time (default: one per usable CPU)",
    "event_uri": "event service that receives follow-up events, http://HOST:PORT/ (default: this one)",
    "event_token_file": "file with the access token for event_uri (default: this service's own lockd token)",
    "services_cacert": (
        "CA certificate file (PEM) for event_uri, besides the system's CAs and lockd_cacert (default: none)"
    ),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    lookups: Lookups
    event_uri: str = ""
    commands_at_once: int = 1
    credentials: ServiceCredentials = ServiceCredentials()
    values: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    """All of the service's raw settings, some of which have passwords."""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Settings:
        """Validates the settings and reads the lookup files. Raises BadSetting."""
        event_uri = get_text(values, "event_uri")
        if event_uri and not event_uri.startswith(("http://", "https://")):
            raise BadSetting("event_uri must begin with http:// or https://")  # the value may contain a password
        try:
            found = lookups.load(_file(values, "event_lookup"), _file(values, "process_lookup"))
        except ConfigError as error:
            raise BadSetting(str(error)) from None
        overridden = [name for name in ("event_lookup", "process_lookup") if {name, f"{name}_file"} <= values.keys()]
        ignored = (f"{name} has no effect, because {name}_file is set too" for name in overridden)
        found = replace(found, warnings=(*found.warnings, *ignored))
        at_once = get_int(values, "commands_at_once", os.process_cpu_count() or 1, 1, 1000)
        credentials = ServiceCredentials.of(values)
        return cls(lookups=found, event_uri=event_uri, commands_at_once=at_once, credentials=credentials, values=values)

    @property
    def warnings(self) -> tuple[str, ...]:
        return self.lookups.warnings

    def secrets(self) -> set[str]:
        """Returns the service's passwords and tokens as they are now, which no command's stored output may show."""
        processes = self.lookups.processes.values()
        return {
            *in_environment(os.environ, {name for process in processes for name in process.secrets or ()}),
            *own_secrets.in_settings(self.values),
            *in_urls(*(process.hive.uri for process in processes if process.hive)),
            *in_urls(*(word for process in processes for word in process.command)),
        }


def _file(values: Mapping[str, Any], name: str) -> Path:
    return Path(get_text(values, f"{name}_file") or get_text(values, name) or f"{name}.json")
