"""Keeps a job from succeeding on a mixture of two versions of its event's database, or on withdrawn content.

A process starts only on content that is final. Any swap, rollback or drop before the process ends fails the job.
A lock would make processes that lock or hand over the database wait for themselves (ADR 0057).
"""

import math
import shlex
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from lockd.workflows.databases import changes
from lockd.workflows.databases.changes import Change
from lockd.workflows.event.corrections import Correction, consequence, correction_since, failure, too_old, warning
from lockd.workflows.event.lookups import Process
from lockd.workflows.event.memory import EventMemory, Version
from lockd.workflows.event.overlaps import note_correction
from lockd.workflows.event.values import database_of
from lockd.workflows.jobs.worker import job_lock_prefix
from lockd.workflows.steps import Failed, Run, duration
from lockd_client import LockdClient, LockdError, PermissionDenied, Unavailable

WATCH_INTERVAL_S: Final = 2.0
OUTCOME_POLL_S: Final = 0.5
ABANDONED_AFTER_S: Final = 600.0
"""A job waits this long for a handover that has swapped its copy in, and that no worker is running."""


class Reading:
    """Watches the database in a job's `database_uri`. Without one, its methods do nothing.

    All methods raise Stopped. Those that wait also raise Failed.
    """

    def __init__(self, run: Run, client: LockdClient, process: Process) -> None:
        self._run = run
        self._client = client
        self._process = process
        self._memory = EventMemory(run)
        self._database = database_of(run.spec["event"])
        self._last_watched = -math.inf

    def wait_until_final(self) -> list[Change]:
        """Waits until no handover is changing the database or may roll it back, and returns its changes until then."""
        if self._database is None:
            return []
        while True:
            found, handover = self._patiently(self._snapshot)
            if not handover:
                self._run.lock(shared=[changes.readers_lock(self._database)])
                return found
            self._wait_for(handover)

    def begin(self) -> None:
        """Waits for final content, and remembers its version as that of a new run."""
        if self._database:
            self._remember(self.wait_until_final())

    def rejoin(self) -> None:
        """Shows handovers that a run which has gone on without a worker is still reading."""
        if self._database:
            self._run.lock(shared=[changes.readers_lock(self._database)])

    def has_changed(self) -> bool:
        """Waits for final content, and returns whether the database has changed since the run began."""
        return self._judge(self.wait_until_final()) is not None

    def watch(self, has_begun: Callable[[], bool] = lambda: True) -> None:
        """Reports a correction while the process is running. It may be called often, and ignores lockd's outages.

        A process that has not begun after all, because it is still queued in eHive, gets the new version instead.
        """
        if self._process.ignores_corrections or time.monotonic() - self._last_watched < WATCH_INTERVAL_S:
            return
        with suppress(LockdError):  # check() has the last word.
            found = self._changes()
            correction = self._judge(found)
            if correction and not self._memory.correction and not has_begun():
                found, handover = self._snapshot()
                if not handover and not has_begun():
                    self._remember(found)
            elif correction and note_correction(self._run, correction, found):
                self._run.report(warning(correction, self._process.name), "WARN")
        self._last_watched = time.monotonic()

    def check(self) -> str:
        """Returns why a run that has ended must fail because of a correction, or "" if it has read one version."""
        if self._process.ignores_corrections:
            if self._memory.correction:  # The entry was changed during the run.
                self._memory.correction = None
            return ""
        found = self._patiently(self._changes)
        begun = {each.name for each in found}
        while not (correction := self._judge(found) or self._memory.correction) and (handover := _changer(found)):
            self._run.status(f"Waiting to see whether handover:{handover} changes {self._database}")
            self._run.pause(OUTCOME_POLL_S)
            found = [each for each in self._patiently(self._changes) if each.name in begun]
        if correction:
            note_correction(self._run, correction, found)
        return failure(correction, self._process.name, self._run.spec["job"]) if correction else ""

    def harm_so_far(self) -> str:
        """Returns what a correction means for the output of a run that was stopped, or "". It does not wait."""
        with suppress(LockdError):
            found = self._changes()
            if correction := self._judge(found):
                note_correction(self._run, correction, found)
        correction = self._memory.correction
        return consequence(correction, self._process.name) if correction else ""

    def _remember(self, found: list[Change]) -> None:
        self._memory.version = Version(change=found[-1].name if found else "", since=time.time())

    def _judge(self, found: list[Change]) -> Correction | None:
        version = self._memory.version
        if self._database is None or version is None or self._process.ignores_corrections:
            return None
        correction = correction_since(self._database, found, version["change"])
        if correction is None and time.time() - version["since"] > changes.KEEP_S:
            return too_old(self._database)
        return correction

    def _changes(self) -> list[Change]:
        return changes.changes_of(self._client, self._database) if self._database else []

    def _snapshot(self) -> tuple[list[Change], str]:
        """Returns the database's changes, and the handover because of which its content is not final, or ""."""
        assert self._database
        while True:
            found = self._changes()
            handover = changes.unsettled_by(self._client, self._database)
            if handover and not (changes.may_roll_back(found, handover) or self._has_worker(handover)):
                handover = ""  # It was interrupted before it had changed anything.
            handover = _changer(found) or handover
            if handover or found == self._changes():  # A whole swap may have passed between these reads.
                return found, handover

    def _wait_for(self, handover: str) -> None:
        """Waits until a handover has finished changing the database. Raises Failed if nobody goes on with it."""
        last_seen = time.monotonic()

        def is_over() -> bool:
            nonlocal last_seen
            with suppress(Unavailable):
                if self._snapshot()[1] != handover:
                    return True
                if self._has_worker(handover):
                    last_seen = time.monotonic()
                elif time.monotonic() - last_seen >= ABANDONED_AFTER_S:
                    raise Failed(self._abandonment(handover))
            return False

        owner = f"handover:{handover}"
        self._run.wait_until(is_over, owner, f"Waiting for {owner} to finish changing {self._database}")

    def _has_worker(self, handover: str) -> bool:
        return bool(self._client.holders(job_lock_prefix("handover") + handover))

    def _abandonment(self, handover: str) -> str:
        assert self._database
        forget = shlex.join(["lockd", "runs", "forget", *changes.unsettled_record(self._database)])
        return (
            f"{self._process.name} was not started, because handover:{handover} may yet roll {self._database} back, "
            f"and no worker has run that handover for {duration(ABANDONED_AFTER_S)}. Let it finish, or hand the "
            f"database over again, and then retry this job. An admin can accept the present content with `{forget}`"
        )

    def _patiently[T](self, read: Callable[[], T]) -> T:
        """Reads from lockd, and waits for it for as long as the job keeps its locks."""
        while True:
            try:
                return read()
            except Unavailable:  # A retry of the step would repeat a command that has finished.
                self._run.pause(changes.OUTAGE_PAUSE_S)
            except PermissionDenied:
                raise Failed(
                    f"the service's token may not read whether handovers change {self._database}. "
                    "Add the prefix job: to it"
                ) from None


def _changer(found: list[Change]) -> str:
    """Returns the handover whose change is running, or ""."""
    return next((each.handover for each in found if each.is_running), "")
