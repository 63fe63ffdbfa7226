"""Detects whether a source still has the content that passed the datachecks.

The source's shared lock only keeps out programs that ask lockd, and it lapses during a crash. Timestamps prove nothing
either: servers cache them, round them to seconds and forget them on restart. So the content itself is compared, and
timestamps only decide whether that is done before the copy as well as after it.
"""

import os
from contextlib import suppress

from lockd.workflows.databases import Address, fingerprint_of
from lockd.workflows.databases.fingerprint import Content, Fingerprint, digest
from lockd.workflows.databases.fingerprinting import Method, quickest
from lockd.workflows.databases.heartbeat import Activity
from lockd.workflows.databases.mysql import schema
from lockd.workflows.handover.progress import ProgressMessage
from lockd.workflows.handover.settings import Settings
from lockd.workflows.steps import Run

State = list[str | None]
"""A fingerprint in a form that can be stored with a job. It never equals a state that lockd 0.4 stored."""

_FORMAT = "fingerprint 1"


def take_fingerprint(
    settings: Settings, run: Run, database: Address, activity: Activity, method: Method = quickest
) -> Fingerprint:
    """Reads a whole database, at most `copy_threads` tables at a time, and shows the progress in the job's message.

    Raises TryAgain, Failed or Stopped.
    """
    threads = settings.copy_options.threads
    return fingerprint_of(database, run.check, threads, ProgressMessage(run), activity, method)


def write_times_of(source: Address) -> str | None:
    """Returns a text that a write to a source normally changes, or None if there is none. Raises TryAgain, Failed."""
    if source.engine == "mysql":
        return schema.write_times(source)
    path, times = os.path.realpath(source.path), []
    for file in (path, f"{path}-wal"):
        with suppress(OSError):  # The fingerprint reports a missing source.
            found = os.stat(file)
            times += [found.st_mtime_ns] if found.st_size else []  # Any reader creates an empty log.
    return digest(times)


def state_of(found: Fingerprint) -> State:
    """Encodes a fingerprint so that it can be stored with a job."""
    tables = (f"{content.rows} {content.checksum} {name}" for name, content in sorted(found.tables.items()))
    return [_FORMAT, found.definitions, *tables]


def is_from_earlier_version(state: State | None) -> bool:
    """Returns whether a state holds the timestamps that lockd 0.4 stored instead of a fingerprint."""
    return state is not None and state[:1] != [_FORMAT]


def fingerprint_in(state: State) -> Fingerprint:
    """Returns the fingerprint that state_of() has encoded."""
    version, definitions, *tables = map(str, state)
    assert version == _FORMAT
    fields = (table.split(" ", 2) for table in tables)
    return Fingerprint(definitions, {name: Content(int(rows), checksum) for rows, checksum, name in fields})
