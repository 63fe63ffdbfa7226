"""Takes the fingerprint of a database of either engine.

A SQLite file has two kinds of fingerprints, and only two of the same kind can be equal. Callers choose a Method by what
they will compare, and need not know which kinds an engine has.
"""

from collections.abc import Callable
from functools import partial

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import Fingerprint
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, OnProgress, Progress, ignore_progress
from lockd.workflows.databases.mysql import checksums
from lockd.workflows.databases.mysql.schema import Schema
from lockd.workflows.databases.preflight import DEFAULT_THREADS, Preflight
from lockd.workflows.databases.sqlite import copy as sqlite_copy

type Method = Callable[[Address, int, Heartbeat, Activity], Fingerprint]


def quickest(
    database: Address, threads: int, heartbeat: Heartbeat, activity: Activity, schema: Schema | None = None
) -> Fingerprint:
    """Takes the kind of fingerprint that costs least. That of a SQLite file changes even with a VACUUM."""
    if database.engine == "sqlite":
        return sqlite_copy.fingerprint(database, heartbeat, activity)
    return checksums.fingerprint(database, threads, heartbeat, activity, schema)


def of_rows(database: Address, threads: int, heartbeat: Heartbeat, activity: Activity) -> Fingerprint:
    """Takes a fingerprint that lists each table, and does not depend on where its rows are stored."""
    if database.engine == "sqlite":
        return sqlite_copy.fingerprint(database, heartbeat, activity, by_rows=True)
    return checksums.fingerprint(database, threads, heartbeat, activity)


def like(other: Fingerprint) -> Method:
    """Returns the method whose result can be compared with this fingerprint."""
    return of_rows if sqlite_copy.is_by_rows(other) else quickest


def after(checks: Preflight) -> Method:
    """Returns the quickest method for a source that has just been checked.

    It reads the definitions again only after a rehearsal, which takes long enough for them to change.
    """
    return quickest if checks.is_rehearsed else partial(quickest, schema=checks.schema)


def fingerprint_of(
    database: Address,
    check: Callable[[], None] = lambda: None,
    threads: int = DEFAULT_THREADS,
    on_progress: OnProgress = ignore_progress,
    activity: Activity = Activity.SOURCE_CHECKSUMS,
    method: Method = quickest,
) -> Fingerprint:
    """Reads a whole database, and returns its fingerprint. `activity` labels the progress."""
    heartbeat = Heartbeat(check, on_progress)
    heartbeat.begin(Progress(activity))
    return method(database, threads, heartbeat, activity)
