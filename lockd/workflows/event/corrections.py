"""Decides from a database's recorded changes whether a correction has overlapped a run, and puts that into words."""

import shlex
from collections.abc import Sequence
from enum import StrEnum
from typing import TypedDict
from urllib.parse import urlencode

from lockd.workflows.databases import Address
from lockd.workflows.databases.changes import RESTORED, Change, is_dropped, since


class Kind(StrEnum):
    REPLACED = "REPLACED"
    ROLLED_BACK = "ROLLED_BACK"
    DROPPED = "DROPPED"
    UNKNOWN = "UNKNOWN"


class Correction(TypedDict):
    """Describes what has happened to a job's database during its run. event.proto documents the first three fields."""

    kind: str
    handover: str
    url: str
    text: str
    """The start of a sentence, such as `handover:ID replaced DATABASE`."""


def correction_since(database: Address, changes: Sequence[Change], last_seen: str) -> Correction | None:
    """Returns the correction among the changes after the one named `last_seen`, if any. Running ones are left out."""
    new = since(changes, last_seen)
    if not new:
        return None
    if is_dropped(new):
        return _describe(Kind.DROPPED, new[-1], f"dropped {database}")
    first = next((each for each in new if each.is_certain), None)
    if first is None:
        return _describe(Kind.UNKNOWN, new[0], f"may have changed {database}")
    if [each for each in new if each.handover == first.handover][-1].action == RESTORED:
        return _describe(Kind.ROLLED_BACK, first, f"replaced {database} and rolled that back")
    return _describe(Kind.REPLACED, first, f"replaced {database}")


def too_old(database: Address) -> Correction:
    """Returns the correction that must be assumed for a run which began before the oldest records."""
    text = f"the run began so long ago that a handover may have changed {database} unnoticed"
    return Correction(kind=Kind.UNKNOWN.value, handover="", url="", text=text)


def consequence(correction: Correction, process: str) -> str:
    """Returns a sentence that says what a correction means for the output of a process that it has overlapped."""
    harm = "be incomplete" if correction["kind"] == Kind.DROPPED else "be incomplete or mix two versions"
    return f"{correction['text']} after {process} had started, so its output may {harm}"


def failure(correction: Correction, process: str, job: str) -> str:
    """Returns the message of a job that has failed because of a correction, with the remedies that apply."""
    if correction["kind"] == Kind.DROPPED:
        return f"{consequence(correction, process)}. Another database supersedes that one"
    return (
        f"{consequence(correction, process)}. {retry_advice(process, job)}. If {process} never reads its database, "
        "reads it only under one hold of that database's lock, or hands it over, "
        'add "ignore_corrections": true to its entry in the process lookup file'
    )


def retry_advice(process: str, job: str) -> str:
    return f"Unless a newer job rebuilds that output, use `{shlex.join(['lockd', 'event', 'retry', process, job])}`"


def warning(correction: Correction, process: str) -> str:
    """Returns the message of a job whose process is still running."""
    return f"{consequence(correction, process)}. The job will fail when {process} ends"


def _describe(kind: Kind, change: Change, what: str) -> Correction:
    has_page = change.console.startswith(("http://", "https://"))
    url = f"{change.console}handover?{urlencode({'token': change.handover})}" if has_page else ""
    return Correction(kind=kind.value, handover=change.handover, url=url, text=f"handover:{change.handover} {what}")
