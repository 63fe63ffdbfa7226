"""Records the datachecks with which a handover was accepted, so that no process copies it without any.

A file of datachecks may be corrected or moved at any time, so any file will do if it has a check for the database. Any
URL counts as the datacheck service, because machines may reach it under different names.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from lockd.workflows.databases import datachecks
from lockd.workflows.databases.datacheck_file import Datacheck
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Failed, Run

FIELD = "required_checks"
"""The field of a spec for the result of describe(). Releases up to 0.11 did not store it."""

_SERVICE = "the datacheck service"
_COMPARED = ("groups", "no_rows", "value", "equals", "at_least", "at_most", "command")


def describe(settings: Settings, groups: Sequence[str]) -> dict[str, Any] | None:
    """Returns where this process's datachecks come from and their hashes, or None if it has none for these groups."""
    if settings.datachecks:
        return {"origin": _SERVICE, "hashes": []}
    try:
        checks = datachecks.read(settings.datachecks_file) if settings.datachecks_file else []
    except datachecks.BadDatachecks:  # It fails the handover, unless it is corrected first.
        return {"origin": settings.datachecks_file, "hashes": []}
    hashes = sorted(_hashes([check for check in checks if check.applies_to(groups)]))
    return {"origin": settings.datachecks_file, "hashes": hashes} if hashes else None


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
    """Returns the checks in a file that apply to a handover.

    If it was accepted with another file, whose checks this one lacks, it gets a warning. It fails if none applies.
    """
    found = datachecks.read(path)
    checks = [check for check in found if check.applies_to(groups)]
    required = run.spec.get(FIELD)
    if required and required["origin"] != path and not (required["hashes"] and _hashes(found) >= {*required["hashes"]}):
        accepted = f"was accepted with the datachecks of {required['origin']}"
        if not checks:
            raise Failed(
                f"it {accepted}, but {path} has none for this database. Add them and retry the handover, or submit "
                "the database again"
            )
        run.report(f"The handover {accepted}, some of which are different or missing in {path}", "WARN")
    return checks


def _hashes(checks: Sequence[Datacheck]) -> set[str]:
    return {digest([getattr(check, name) for name in _COMPARED])[:12] for check in checks}
