"""Records the datachecks with which a handover was accepted, so that no process copies it without them.

A process has those datachecks if its dc_uri names the same file, which may have been edited since, or another file
that contains all of them. Any URL counts as the datacheck service, because machines may reach it under different names.
"""

import os
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from lockd.workflows.databases import datachecks
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Failed

FIELD = "required_checks"
"""The field of a spec for the result of describe(). Releases up to 0.11 did not store it."""

_SERVICE = "the datacheck service"
_COMPARED = ("groups", "no_rows", "value", "equals", "at_least", "at_most", "command")


def describe(settings: Settings) -> dict[str, Any] | None:
    """Returns where this process's datachecks come from and their hashes, or None if it has no datachecks."""
    if settings.datachecks:
        return {"origin": _SERVICE, "hashes": []}
    if settings.datachecks_file:
        return {"origin": settings.datachecks_file, "hashes": sorted(_hashes(settings.datachecks_file))}
    return None


def obstacle(settings: Settings, spec: Mapping[str, Any], *, is_worker: bool = False) -> str:
    """Returns why this process cannot run a handover's datachecks, or "" if it can."""
    origin = _SERVICE if settings.datachecks else settings.datachecks_file
    if FIELD not in spec and is_worker and not origin:
        return "dc_uri is not set, and the service must be upgraded before it can say whether a handover needs it"
    required = spec.get(FIELD)
    if not isinstance(required, dict) or required.get("origin") == origin:
        return ""
    hashes = required.get("hashes")
    if hashes and settings.datachecks_file and _hashes(settings.datachecks_file).issuperset(hashes):
        return ""
    here = f"names {origin}, which lacks some of them" if origin else "is not set"
    return f"it was accepted with the datachecks of {required.get('origin')}, but this process's dc_uri {here}"


def enforce(settings: Settings, spec: Mapping[str, Any]) -> None:
    """Raises Failed unless this process has the datachecks with which a handover was accepted."""
    if reason := obstacle(settings, spec):
        raise Failed(f"{reason}. Restore that setting and retry the handover, or submit the database again")


def _hashes(path: str) -> frozenset[str]:
    """Returns a hash of each datacheck in a file. An invalid file has none, and fails a handover when it is run."""
    try:
        status = os.stat(path)
        return _read_hashes(path, (status.st_ctime_ns, status.st_size))
    except (OSError, datachecks.BadDatachecks):
        return frozenset()


@lru_cache(maxsize=1)
def _read_hashes(path: str, _version: tuple[int, int]) -> frozenset[str]:
    """Parses each version of the file only once, since a worker compares it with every queued handover."""
    return frozenset(digest([getattr(check, name) for name in _COMPARED])[:12] for check in datachecks.read(path))
