"""Makes a copy in a scratch database beside its target, swaps it in, and can undo the swap until it is finalized.

    copy()       fills and verifies the scratch database; the target is untouched
    replace()    makes the copy the target, and keeps the former content beside it
    finalize()   drops the former content; or
    restore()    makes the former content the target again, and drops the copy

Each takes a token, such as a handover ID, to which the databases beside the target belong. Each can be called again
after an interruption. The target always has either its former or its new content in full, with one exception that
docs/workflows/copying.md describes: MySQL and MariaDB move tables atomically, but not views, routines, triggers and
events.

The caller's locks must keep others away from the target. `check` is called right before each action that cannot be
undone, and periodically during long work. An exception from it ends the call. Whatever may change a target is recorded
in lockd (changes.py).

All functions raise Failed or TryAgain on errors.
"""

import hashlib
from collections.abc import Callable
from typing import Protocol

from lockd.workflows.databases import changes
from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import exists
from lockd.workflows.databases.fingerprint import Fingerprint
from lockd.workflows.databases.fingerprinting import fingerprint_of
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, OnProgress, Progress, ignore_progress
from lockd.workflows.databases.mysql import copy as mysql_copy
from lockd.workflows.databases.mysql import exclusive, preflight, swap
from lockd.workflows.databases.mysql.schema import Schema, read_schema
from lockd.workflows.databases.preflight import CopyOptions, Preflight, check_copy, pairing_problem
from lockd.workflows.databases.sqlite import copy as sqlite_copy
from lockd.workflows.databases.sqlite import swap as sqlite_swap

DEFAULT_OPTIONS = CopyOptions()
type Check = Callable[[], None]


def copy(
    source: Address,
    target: Address,
    token: str,
    *,
    expected: Fingerprint | None = None,
    schema: Schema | None = None,
    options: CopyOptions = DEFAULT_OPTIONS,
    check: Check = lambda: None,
    on_progress: OnProgress = ignore_progress,
    every: float = 1.0,
) -> None:
    """Fills scratch(target, token) with a verified copy of the source, after undoing any unfinished earlier swap.

    The copy must have the fingerprint `expected`, which defaults to the source's present one. SourceChanged is raised
    if the source no longer has it, and CopyDiffers if the copy is wrong for any other reason. `schema` is that of
    a check_copy() that has just passed.

    `on_progress` is called at the start of each activity, and then every `every` seconds.
    """
    if problem := pairing_problem(source, target):
        Preflight([problem]).raise_for_problems(source, target)
    heartbeat = Heartbeat(check, on_progress, every)
    heartbeat.begin(Progress(Activity.PREFLIGHT))
    restore_all(target, check)
    if source.engine == "sqlite":
        check_copy(source, target, options).raise_for_problems(source, target)
        expected = expected or fingerprint_of(source, check)
        sqlite_copy.copy(source, target, scratch(target, token), expected, heartbeat, options.threads)
    else:
        job = plan_mysql_copy(source, target, token, expected, options, heartbeat, schema)
        job.fill()
        job.verify()


def verify_external(
    source: Address,
    target: Address,
    token: str,
    expected: Fingerprint,
    options: CopyOptions,
    check: Check,
    on_progress: OnProgress = ignore_progress,
) -> None:
    """Verifies a MySQL or MariaDB copy that another service has made in scratch(), as copy() verifies its own.

    The target will get the source's views, routines, triggers and events, whichever ones that service has created.
    """
    heartbeat = Heartbeat(check, on_progress)
    heartbeat.begin(Progress(Activity.VERIFICATION))
    job = plan_mysql_copy(source, target, token, expected, options, heartbeat)
    swap.mark_unverified(job.scratch)
    job.try_objects()
    job.verify()


def plan_mysql_copy(
    source: Address,
    target: Address,
    token: str,
    expected: Fingerprint | None,
    options: CopyOptions,
    heartbeat: Heartbeat,
    schema: Schema | None = None,
) -> mysql_copy.Copy:
    """Runs the preflight checks, and returns a copy that is ready to be filled and verified."""
    beside = scratch(target, token)
    schema = schema or read_schema(source)
    found = preflight.inspect(source, schema, target, beside, options.definer, needs_client=not options.is_external)
    Preflight(found.problems).raise_for_problems(source, target)
    expected = expected or fingerprint_of(source, heartbeat.check, options.threads)
    return mysql_copy.Copy(source, beside, schema, found.objects, expected, options.threads, heartbeat)


def scratch(target: Address, token: str) -> Address:
    """Returns the database beside the target in which the copy is made.

    A caller that fills it without copy() must call restore_all() before, and verify_external() afterwards.
    """
    return _engine(target).scratch(target, _id(token))


def replace(target: Address, token: str, check: Check = lambda: None) -> None:
    """Makes the copy in scratch() the target, unless that has already happened."""
    changes.unsettle(target)
    _engine(target).replace(target, _id(token), check)


def is_swapped_in(target: Address, token: str) -> bool:
    """Returns whether replace() has swapped the copy in, and neither finalize() nor restore() has followed."""
    return _engine(target).is_swapped_in(target, _id(token))


def finalize(target: Address, token: str, check: Check = lambda: None) -> None:
    """Drops the former content of a target that was replaced. Does nothing if it was not replaced."""
    _engine(target).finalize(target, _id(token), check)
    _settle(target)


def restore(target: Address, token: str, check: Check = lambda: None) -> None:
    """Gives the target the content that it had before this handover, and drops the handover's new copy.

    If the target did not exist before, it is dropped too.
    """
    _engine(target).restore(target, _id(token), check)
    _settle(target)


def restore_all(target: Address, check: Check = lambda: None) -> None:
    """Rolls back every unfinished handover that has left a copy or a backup beside this target."""
    for owner in _engine(target).owners(target):
        _engine(target).restore(target, owner, check)
    _settle(target)


def _settle(target: Address) -> None:
    engine = _engine(target)
    changes.settle(target, lambda: any(engine.may_have_changed(target, owner) for owner in engine.owners(target)))


def drop(database: Address, check: Check = lambda: None) -> bool:
    """Drops a database, and returns whether it existed. `check` is called right before, and may raise to keep it."""
    if not exists(database):
        return False
    check()
    changes.unsettle(database)  # Otherwise one job after another could keep it in use.
    try:
        if database.engine == "sqlite":
            sqlite_swap.drop(database, check)
        else:
            exclusive.drop_database(database, check)
    finally:
        changes.settle(database)
    return True


class _Engine(Protocol):
    """The functions that each engine's module provides. An owner is the result of _id()."""

    def scratch(self, target: Address, owner: str) -> Address: ...
    def owners(self, target: Address) -> list[str]: ...
    def replace(self, target: Address, owner: str, check: Check) -> None: ...
    def is_swapped_in(self, target: Address, owner: str) -> bool: ...
    def may_have_changed(self, target: Address, owner: str) -> bool: ...
    def finalize(self, target: Address, owner: str, check: Check) -> None: ...
    def restore(self, target: Address, owner: str, check: Check) -> None: ...


def _engine(target: Address) -> _Engine:
    return sqlite_swap if target.engine == "sqlite" else swap


def _id(token: str) -> str:
    """Shortens a token so that it fits into a database name."""
    return hashlib.sha256(token.encode()).hexdigest()[: swap.OWNER_LENGTH]
