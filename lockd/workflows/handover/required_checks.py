"""Records the datachecks with which a handover was accepted, so that no process copies it without them.

A file of datachecks may be corrected or moved at any time. So a check is recognised by its name or by its definition,
and a retry requires the checks that the service has by then. Any URL counts as the datacheck service, because machines
may reach it under different names.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from lockd.workflows.databases import datachecks
from lockd.workflows.databases.datacheck_file import Datacheck
from lockd.workflows.databases.fingerprint import digest, listed
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.steps import Failed, Run

FIELD = "required_checks"
"""The field of a spec for the result of describe(). Releases up to 0.11 did not store it."""

_SERVICE = "the datacheck service"
_COMPARED = ("groups", "no_rows", "value", "equals", "at_least", "at_most", "command")


def describe(settings: Settings, groups: Sequence[str]) -> dict[str, Any] | None:
    """Returns the origin, hashes and names of this process's datachecks, or None if it has none for these groups."""
    if settings.datachecks:
        return {"origin": _SERVICE, "hashes": []}
    try:
        checks = datachecks.read(settings.datachecks_file) if settings.datachecks_file else []
    except datachecks.BadDatachecks:  # It fails the handover, unless it is corrected first.
        return {"origin": settings.datachecks_file, "hashes": []}
    hashes = {check.name: _hash(check) for check in checks if check.applies_to(groups)}
    return {"origin": settings.datachecks_file, "hashes": [*hashes.values()], "names": [*hashes]} if hashes else None


def for_retry(settings: Settings, spec: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the changes with which a spec requires the service's present datachecks. Without dc_uri, it has none."""
    if not (settings.datachecks or settings.datachecks_file):
        return {}
    try:
        return {FIELD: describe(settings, Plan.of(settings, spec).name.datacheck_groups)}
    except (KeyError, ValueError):  # The spec is damaged.
        return {}


def obstacle(settings: Settings, spec: Mapping[str, Any], *, is_worker: bool = False) -> str:
    """Returns why this process cannot run a handover's datachecks, or "" if it can."""
    origin = _SERVICE if settings.datachecks else settings.datachecks_file
    if FIELD not in spec and is_worker and not origin:
        return "dc_uri is not set, and the service must be upgraded before it can say whether a handover needs it"
    required = spec.get(FIELD)
    if not isinstance(required, dict) or required.get("origin") == origin:
        return ""
    if settings.datachecks_file and required.get("origin") != _SERVICE:
        return ""
    here = f"names {origin}" if origin else "is not set"
    return f"it was accepted with the datachecks of {required.get('origin')}, but this process's dc_uri {here}"


def enforce(settings: Settings, spec: Mapping[str, Any]) -> None:
    """Raises Failed if this process cannot run a handover's datachecks."""
    if reason := obstacle(settings, spec):
        raise Failed(f"{reason}. Restore that setting and retry the handover, or submit the database again")


def of_file(run: Run, path: str, groups: Sequence[str]) -> list[Datacheck]:
    """Returns the checks in a file that apply to a handover, and warns if it was accepted with different ones.

    Raises Failed if none is left, or if a file under another path lacks one of them altogether.
    """
    found = datachecks.read(path)
    checks = [check for check in found if check.applies_to(groups)]
    required = run.spec.get(FIELD)
    if not required:
        return checks
    is_same_path = required["origin"] == path
    changed = set(required["hashes"]) - set(map(_hash, found))
    if not changed and (required["hashes"] or is_same_path):
        return checks
    # Release 0.12 stored no names, and included the hashes of checks that do not apply.
    hashes = dict(zip(required.get("names", ()), required["hashes"], strict=False))
    missing = {name for name in hashes if hashes[name] in changed} - {check.name for check in checks}
    is_incomplete = (missing and not checks) if is_same_path else (missing or not checks)
    accepted = f"was accepted with the datachecks of {required['origin']}"
    if is_incomplete:
        raise Failed(
            f"it {accepted}, but this process's {path} lacks {listed(sorted(missing)) or 'them'}. Make sure that the "
            "service and its workers have the same datachecks, and retry the handover"
        )
    run.report(f"The handover {accepted}, some of which are now different or missing in {path}", "WARN")
    return checks


def _hash(check: Datacheck) -> str:
    return digest([getattr(check, name) for name in _COMPARED])[:12]
