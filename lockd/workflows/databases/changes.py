"""Records in lockd when a handover changes a database, so that an event can tell whether it has read one version.

lockd is all that the two services share: an event has neither the handovers' job database nor its database's password.
Each change is a run record, whose lock is held while the database changes. That lock has a name of its own, so
a handover never waits for it, and it does not meet the locks that programs take on the database (ADR 0057).
"""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.fingerprint import digest
from lockd.workflows.steps import current_run
from lockd_client import LockdClient, RunRecord

PREFIX: Final = "job:handover:change/"
"""The tokens of both services cover this prefix. No handover's own lock has it, because an ID has no slash."""
KEEP_S: Final = 90 * 24 * 3600
DROPPED: Final = "dropped"
UNKNOWN: Final = "unknown"


@contextmanager
def changing(database: Address, content: str) -> Iterator[None]:
    """Records that the block may change a database. Outside of a step, it does nothing. Raises Stopped.

    `content` becomes the record's key. It is a hash of what the database gets, DROPPED or UNKNOWN.
    """
    run = current_run.get()
    if run is None:
        yield
        return
    with run.recording(_prefix_of(database) + secrets.token_hex(6), content[:24], KEEP_S):
        yield


def changes_of(client: LockdClient, database: Address) -> list[RunRecord]:
    """Returns the changes of the last KEEP_S seconds, newest first. Raises LockdError."""
    return sorted(client.runs(_prefix_of(database)), key=lambda change: change.token, reverse=True)


def _prefix_of(database: Address) -> str:
    resource = database.resource  # With a long path, it would not fit into a longer name.
    return f"{PREFIX}{os.path.basename(resource)[:64]}.{digest(resource)[:16]}/"
