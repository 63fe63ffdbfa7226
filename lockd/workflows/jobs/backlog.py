"""Reads the unfinished jobs from the job table, and decides which of them have their turn.

The table is the only record of the queues. Nothing else is stored, so their order survives any restart, and every
process arrives at the same order by itself.
"""

import math
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import batched
from typing import NamedTuple

from sqlalchemy import Connection, case, func, select

from lockd.workflows.jobs import tables
from lockd.workflows.jobs.claims import ENDS_WITH_WARNING, JobRef
from lockd.workflows.jobs.database import Database
from lockd.workflows.jobs.rows import COLUMNS, HAS_ENDED, job_of
from lockd.workflows.jobs.values import Job, State
from lockd.workflows.steps import Place, PlaceOf

BATCH = 200  # jobs that are loaded with one query
EXPLAIN_AGE_S = 1.0  # how old the knowledge behind an explanation may be

_jobs = tables.jobs
_IS_UNFINISHED = _jobs.c.state.in_(sorted(set(State) - {State.SUCCEEDED, State.FAILED})) & ~HAS_ENDED
_SUMMARY = select(func.count(), func.sum(_jobs.c.number), func.sum(_jobs.c.revision), func.max(_jobs.c.changed_ms))
"""Shows whether any job has changed, at a quarter of the cost of comparing their revisions."""


class Entry(NamedTuple):
    """An unfinished job, as far as its scheduling is concerned."""

    ref: JobRef
    revision: int
    state: State
    place: Place
    is_ending: bool
    """True if the job has failed or was cancelled, and only remains to be rolled back."""
    warning: str = ""
    """Why a worker could not start the job, if it is queued."""

    def is_runnable(self) -> bool:
        """Returns whether this process has the settings for what remains of the job. See Place.obstacle."""
        return self.is_ending or not self.place.obstacle


class Snapshot:
    """The unfinished jobs of one kind at one moment."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        self.entries: Mapping[int, Entry] = {each.ref.number: each for each in entries}
        self._first: dict[str, Entry] = {}
        for each in self.entries.values():
            first = self._first.get(each.place.queue)
            if each.place.queue and (first is None or _rank(each) < _rank(first)):
                self._first[each.place.queue] = each

    def ahead_of(self, entry: Entry) -> Entry | None:
        """Returns the first job of an entry's queue, or None if the entry has its turn."""
        first = self._first.get(entry.place.queue, entry)
        return None if first is entry or entry.is_ending else first

    def sums(self) -> tuple[int, int, int]:
        """Returns the number of jobs, and the sums of their numbers and of their revisions."""
        return len(self.entries), sum(self.entries), sum(each.revision for each in self.entries.values())

    @cached_property
    def due(self) -> list[Entry]:
        """The jobs that have their turn, in the order in which they should get a slot."""
        return sorted((each for each in self.entries.values() if self.ahead_of(each) is None), key=_rank)


def _rank(entry: Entry) -> tuple[bool, int]:
    return entry.place.rank(entry.ref.number)


class Backlog:
    """A thread-safe reader of the unfinished jobs of one kind. It loads only the rows that have changed."""

    def __init__(self, database: Database, kind: str, place_of: PlaceOf) -> None:
        self._database, self._kind, self._place_of = database, kind, place_of
        self._snapshot = Snapshot(())
        self._summary: tuple[object, ...] = ()
        self._read_at = -math.inf
        self._reading = threading.Lock()

    def read(self, age_max: float = 0.0) -> Snapshot:
        """Returns the jobs as they were at most `age_max` seconds before this call. Raises DatabaseDown."""
        oldest = time.monotonic() - age_max
        with self._reading:
            if self._read_at <= oldest:
                began = time.monotonic()
                self._refresh()
                self._read_at = began
            return self._snapshot

    def explain(self, job: Job) -> Job:
        """Returns a job with a message that says what it waits for, if it is queued. Raises DatabaseDown."""
        if job.state is not State.QUEUED or job.damage:
            return job
        snapshot = self.read(EXPLAIN_AGE_S)
        entry = snapshot.entries.get(job.number)
        if entry is None or entry.revision < job.revision:
            snapshot = self.read()
            entry = snapshot.entries.get(job.number)
        if entry is None or entry.is_ending:
            return job
        if first := snapshot.ahead_of(entry):
            message = f"Waiting for {first.place.name} to end, which is ahead of it in the queue"
            return replace(job, waits_for=(first.place.name,), message=message)
        return replace(job, message=entry.warning or "Waiting for a free worker")

    def _refresh(self) -> None:
        known = self._snapshot.entries
        is_wanted = (_jobs.c.kind == self._kind) & _IS_UNFINISHED
        kept, changed = [], []
        with self._database.reading() as connection:
            summary = tuple(connection.execute(_SUMMARY.where(is_wanted)).one())
            if summary == self._summary:
                return
            for number, revision in connection.execute(select(_jobs.c.number, _jobs.c.revision).where(is_wanted)).all():
                entry = known.get(number)
                if entry and entry.revision == revision:
                    kept.append(entry)
                else:
                    changed.append(number)
            self._snapshot = Snapshot([*kept, *self._load(connection, changed)])
            # If a job has changed between the two queries, this summary does not describe the snapshot.
            self._summary = summary if summary[:3] == self._snapshot.sums() else ()

    def _load(self, connection: Connection, numbers: Sequence[int]) -> Iterator[Entry]:
        warning = case(((_jobs.c.state == State.QUEUED) & ENDS_WITH_WARNING, _jobs.c.message), else_="")
        query = select(*COLUMNS, _jobs.c.failure, warning.label("warning")).where(~HAS_ENDED)
        for batch in batched(numbers, BATCH, strict=False):
            for row in connection.execute(query.where(_jobs.c.number.in_(batch))).all():
                job = job_of(row)
                place = Place() if job.damage else self._place_of(job.id, job.spec, job.memory)
                is_ending = job.state is State.CANCELLED or row.failure is not None
                ref = JobRef(job.number, job.kind, job.id)
                yield Entry(ref, job.revision, job.state, place, is_ending, row.warning)
