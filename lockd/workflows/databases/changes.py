"""Records in lockd what handovers do to a database, so that an event's job can tell whether it has read one version.

lockd is all that the two services share: an event has neither the handovers' job database nor its database's password.
A database has these names there (ADR 0057):

    STEM/RANDOM       a run record for each swap, rollback and drop. It is written just before the change, its lock is
                      held during the change, and it is taken back if the change is known not to have happened
    STEM.unsettled    a run record that exists from before a swap or a drop until that is final or has been rolled back
    STEM.readers      a lock that the running jobs of events share, only so that a handover can name them

A handover never waits for any of them, and they do not meet the locks that programs take on the database.
The functions that write do nothing outside of a step.
"""

import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final, Self

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.steps import Run, TryAgain, current_run
from lockd_client import LockdClient, LockdError, OutcomeUnknown, RunRecord, Unavailable

PREFIX: Final = "job:handover:change/"
"""The tokens of both services cover this prefix. No handover's own lock has it, because an ID has no slash."""
KEEP_S: Final = 90 * 24 * 3600
OUTAGE_PAUSE_S: Final = 1.0
SWAPPED: Final = "swapped"
DROPPED: Final = "dropped"
RESTORED: Final = "unknown"  # as stored records spell it

_CONSOLE_MAX: Final = 200  # bytes; a key has at most 256
_UNSETTLED: Final = "unsettled"
_OWNER: Final = "handover:"

type Withdraw = Callable[[], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """One attempt of a handover to change a database. If it is neither running nor certain, it may have happened."""

    name: str
    handover: str
    action: str
    """SWAPPED, DROPPED or RESTORED."""
    is_running: bool = False
    is_certain: bool = True
    console: str = ""
    """The URL of the handover's console, if it is known."""

    @classmethod
    def of(cls, record: RunRecord) -> Self:
        word, _, console = record.key.partition(" ")
        return cls(
            name=record.name,
            handover=record.owner.removeprefix(_OWNER),
            action=word if word in (DROPPED, RESTORED) else SWAPPED,
            is_running=record.running and not record.succeeded,
            is_certain=record.succeeded,
            console=console,
        )


# ---- for handovers


@contextmanager
def changing(database: Address, action: str) -> Iterator[Withdraw]:
    """Records that the block swaps, restores or drops a database. Raises Stopped.

    The block calls the yielded function if it knows that it has changed nothing.
    """
    run = current_run.get()
    if run is None:
        yield lambda: None
        return
    id, console = secrets.token_hex(6), str(run.spec.get("console", ""))
    key = f"{action}-{id}" if action == SWAPPED else action  # Release 0.21 overlooks a swap that repeats a key.
    if console and console.isprintable() and len(console.encode()) <= _CONSOLE_MAX:
        key = f"{key} {console}"
    with run.recording(f"{_stem(database)}/{id}", key, KEEP_S) as withdraw:
        yield withdraw


def unsettle(database: Address) -> None:
    """Keeps the jobs of events from starting on a database until settle(). Raises Stopped.

    Once the handover has swapped its copy in, that holds even while no worker is running it.
    """
    run = current_run.get()
    if run and run.lockd:
        _write_unsettled(run, run.lockd, database)


def settle(database: Address, may_be_rolled_back: Callable[[], bool] = lambda: False) -> None:
    """Undoes any handover's unsettle(), unless the database's content still `may_be_rolled_back`. Raises Stopped.

    It waits for lockd for as long as the job keeps its locks, because a retry of the step would repeat the copy.
    """
    run = current_run.get()
    while run and run.lockd:
        with suppress(Unavailable, OutcomeUnknown):
            if unsettled_by(run.lockd, database) and not may_be_rolled_back():
                _write_unsettled(run, run.lockd, database)  # Only a record's last writer may forget it.
                run.lockd.forget_run(*unsettled_record(database))
            return
        run.pause(OUTAGE_PAUSE_S)


def _write_unsettled(run: Run, client: LockdClient, database: Address) -> None:
    run.check()
    name, key = unsettled_record(database)
    lock = client.run_lock(name, key, keep=KEEP_S, owner=_OWNER + run.job_id)
    if not lock.acquire(blocking=False):
        raise TryAgain(f"{name} is locked")
    lock.release()


def reading_processes(client: LockdClient, database: Address) -> list[str]:
    """Returns the processes whose events' jobs are running on a database, or none if lockd does not say."""
    try:
        holders = client.holders(readers_lock(database))
    except LockdError:
        return []
    return sorted({holder.owner.rpartition(":")[2] for holder in holders})


# ---- for events


def changes_of(client: LockdClient, database: Address) -> list[Change]:
    """Returns the changes of the last KEEP_S seconds, oldest first. Raises LockdError."""
    return list(map(Change.of, sorted(client.runs(f"{_stem(database)}/"), key=lambda record: record.token)))


def since(changes: Sequence[Change], last_seen: str) -> list[Change]:
    """Returns the changes after the one named `last_seen`. Running ones are left out."""
    ended = [each for each in changes if not each.is_running]
    return ended[next((place for place, each in enumerate(ended, 1) if each.name == last_seen), 0) :]


def unsettled_by(client: LockdClient, database: Address) -> str:
    """Returns the ID of the handover that may yet swap or roll back a database, or "". Raises LockdError."""
    record = client.run_record(*unsettled_record(database))
    return record.owner.removeprefix(_OWNER) if record else ""


def is_dropped(changes: Sequence[Change]) -> bool:
    """Returns whether the last of these changes is known to have dropped the database."""
    return bool(changes) and changes[-1].action == DROPPED and changes[-1].is_certain


def may_roll_back(changes: Sequence[Change], handover: str) -> bool:
    """Returns whether a handover that has not settled a database may have content in it."""
    if all(each.handover != handover for each in changes):
        return False
    return not (changes[-1].action == DROPPED or (changes[-1].action == RESTORED and changes[-1].is_certain))


def unsettled_record(database: Address) -> tuple[str, str]:
    """Returns the name and the key of the run record that unsettle() writes."""
    return f"{_stem(database)}.{_UNSETTLED}", _UNSETTLED


def readers_lock(database: Address) -> str:
    return f"{_stem(database)}.readers"


def _stem(database: Address) -> str:
    resource = database.resource  # With a long path, it would not fit into a longer name.
    return f"{PREFIX}{os.path.basename(resource)[:64]}.{digest(resource)[:16]}"
