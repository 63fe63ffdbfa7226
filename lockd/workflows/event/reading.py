"""Keeps a job from succeeding on a mixture of two versions of its event's database.

A run of the process starts while no handover is changing that database. If one has changed it by the end of the run,
the process runs again. A lock would make processes that lock or hand over the database wait for themselves (ADR 0057).
"""

import time
from contextlib import suppress
from itertools import takewhile
from typing import Final

from lockd.workflows.databases import Address, BadAddress, changes
from lockd.workflows.event.memory import EventMemory, Version
from lockd.workflows.steps import Failed, Run
from lockd_client import LockdClient, PermissionDenied, RunRecord, Unavailable

RUNS_MAX: Final = 5
OUTAGE_PAUSE_S: Final = 1.0


class Reading:
    """Watches the database in a job's `database_uri`. Without one, its methods do nothing."""

    def __init__(self, run: Run, client: LockdClient) -> None:
        self._run = run
        self._client = client
        self._memory = EventMemory(run)
        self._database = _database_in(run.spec["event"].get("database_uri"))

    def begin(self) -> None:
        """Waits until no handover is changing the database, and remembers its version."""
        if self._database is None:
            return
        found = self._changes()
        while under_way := [each.name for each in found if each.running]:
            self._run.lock(shared=under_way)
            self._run.unlock(*under_way)
            found = self._changes()
        self._memory.version = Version(change=found[0].name if found else "", since=time.time())

    def reason_to_repeat(self) -> str:
        """Returns why the process must run again, or "" if it has read one version. Raises Failed if it must not."""
        version = self._memory.version
        if self._database is None or version is None:
            return ""
        found = self._changes()
        new = list(takewhile(lambda each: each.name != version["change"], found))
        if not new:
            if time.time() - version["since"] > changes.KEEP_S:
                return f"it began too long ago to tell whether {self._database} has changed"
            return ""
        last = new[0]
        if last.key == changes.DROPPED and last.succeeded:
            raise Failed(f"{last.owner} has dropped {self._database} meanwhile, so the results may be incomplete")
        # A process that hands its own database over does so in every run.
        if self._memory.repetitions and len(found) > len(new) and _restate(new, found[len(new)]):
            return ""
        if self._memory.repetitions + 1 >= RUNS_MAX:
            pages = ", and VACUUM the file, because its pages are compared" if self._database.engine == "sqlite" else ""
            raise Failed(
                f"{self._database} was changed during each of {RUNS_MAX} runs, last by {last.owner}, so the results "
                "may mix two versions. Retry the job once the handovers have ended. If the process itself hands that "
                f"database over, it must produce the same content in each run{pages}"
            )
        return f"{last.owner} {'has' if last.succeeded else 'may have'} changed {self._database} meanwhile"

    def _changes(self) -> list[RunRecord]:
        """Returns the database's changes. It waits for lockd for as long as the job keeps its locks."""
        assert self._database
        while True:
            try:
                return changes.changes_of(self._client, self._database)
            except Unavailable:  # A retry of the step would repeat a command that has finished.
                self._run.pause(OUTAGE_PAUSE_S)
            except PermissionDenied:
                raise Failed(
                    f"the service's token may not read whether handovers change {self._database}. "
                    "Add the prefix job: to it"
                ) from None


def _restate(new: list[RunRecord], earlier: RunRecord) -> bool:
    """Returns whether changes have only given a database the content that an earlier one had given it."""
    return earlier.succeeded and earlier.key != changes.UNKNOWN and all(each.key == earlier.key for each in new)


def _database_in(uri: object) -> Address | None:
    """Returns the database that a field names, also with options that only the process understands."""
    for text in (uri, uri.rpartition("?")[0]) if isinstance(uri, str) else ():
        with suppress(BadAddress):
            return Address.parse(text)
    return None
