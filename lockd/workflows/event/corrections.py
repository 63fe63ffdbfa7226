"""Decides from a database's recorded changes whether a correction has overlapped a run, and puts that into words."""

from collections.abc import Sequence
from enum import StrEnum
from typing import TypedDict
from urllib.parse import urlencode

from lockd.workflows.databases import Address
from lockd.workflows.databases.changes import DROPPED, RESTORED, Change, content_after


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
    """Returns the correction among the changes after the one named `last_seen`, if any. Running ones are left out.

    A change is none if it is known to leave the content that the database had then.
    """
    ended = [each for each in changes if not each.is_running]
    start = next((place for place, each in enumerate(ended, 1) if each.name == last_seen), 0)
    content = content_after(ended[:start])
    real = [
        ended[place]
        for place in range(start, len(ended))
        if content is None or content_after(ended[: place + 1]) != content
    ]
    if not real:
        return None
    if real[-1].content == DROPPED and real[-1].is_certain:
        return _describe(Kind.DROPPED, real[-1], f"dropped {database}")
    first = next((each for each in real if each.is_certain), None)
    if first is None:
        return _describe(Kind.UNKNOWN, real[0], f"may have changed {database}")
    if [each for each in ended if each.handover == first.handover][-1].content == RESTORED:
        return _describe(Kind.ROLLED_BACK, first, f"replaced {database} and rolled that back")
    return _describe(Kind.REPLACED, first, f"replaced {database}")


def too_old(database: Address) -> Correction:
    """Returns the correction that must be assumed for a run which began before the oldest records."""
    text = f"the run began so long ago that a handover may have changed {database} unnoticed"
    return Correction(kind=Kind.UNKNOWN.value, handover="", url="", text=text)


def consequence(correction: Correction, process: str) -> str:
    """Returns a sentence that says what a correction means for the output of a process that it has overlapped."""
    harm = "be incomplete" if correction["kind"] == Kind.DROPPED else "mix two versions"
    return f"{correction['text']} while {process} was running, so its output may {harm}"


def warning(correction: Correction, process: str) -> str:
    """Returns the message of a job whose process is still running."""
    return f"{consequence(correction, process)}. The job will fail when {process} ends"


def _describe(kind: Kind, change: Change, what: str) -> Correction:
    has_page = change.console.startswith(("http://", "https://"))
    url = f"{change.console}handover?{urlencode({'token': change.handover})}" if has_page else ""
    return Correction(kind=kind.value, handover=change.handover, url=url, text=f"handover:{change.handover} {what}")
