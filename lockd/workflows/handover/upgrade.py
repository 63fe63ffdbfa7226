"""Adds what earlier releases did not record about their handovers, when a service or a worker starts.

Two kinds of stored jobs need this:

- Failed and cancelled handovers whose unsent events are only in the job's memory, and not in `lockd_announcements`.
- Handovers that release 0.11 or older copied, which have no marks to keep an older handover from undoing them.
"""

import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import batched

from sqlalchemy import ColumnElement, Text, cast, select

from lockd.workflows.databases import announcements
from lockd.workflows.databases.interruption import interrupting
from lockd.workflows.handover import order
from lockd.workflows.handover.memory import FINISHED_COPY_JSON, LOADED_JSON, HandoverMemory
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps.metadata import announcement_of
from lockd.workflows.handover.workflow import KIND
from lockd.workflows.jobs import Job, Jobs, State, UnknownJob, marks, tables
from lockd.workflows.memory import Phase
from lockd.workflows.steps import Failed, Mark, TryAgain

TIMEOUT_S = 30.0  # A blocked metadata database must not keep the service from starting.
BATCH = 100  # jobs per transaction


def record_unsent_events(settings: Settings, jobs: Jobs) -> list[str]:
    """Copies the unsent events of failed and cancelled handovers into the metadata database, or returns a warning.

    Earlier releases stored events only with the job, where a resubmission cannot find them and a deletion loses them.
    A handover is left out if its target has been handed over again since, because its events are then out of date.
    """
    end = time.monotonic() + TIMEOUT_S
    try:
        with interrupting(lambda: time.monotonic() > end):
            for job in _readable(jobs, (State.FAILED, State.CANCELLED), _contains("memory", LOADED_JSON)):
                memory = HandoverMemory.of(job.memory)
                if not memory.is_loaded:
                    continue
                plan = Plan.of(settings, job.spec)
                if plan.has_metadata:
                    remembered = announcement_of(job.id, plan, memory)
                    announcements.record_abandoned(settings.metadata_store, job.id, remembered)
    except (Failed, TryAgain) as error:
        return [f"the unsent events of failed handovers will be looked for again at the next start: {error}"]
    return []


def record_order(settings: Settings, jobs: Jobs) -> None:
    """Leaves the marks for the copies that releases up to 0.11 have made, so that no older handover undoes them."""
    with jobs.database.reading() as connection:
        ids = marks.unmarked(connection, KIND, _contains("memory", FINISHED_COPY_JSON))
    for batch in batched(ids, BATCH, strict=False):
        found: list[tuple[Job, str, Mark]] = []
        for id in batch:
            with suppress(UnknownJob, KeyError, ValueError):  # The job has just been deleted, or is damaged.
                found += _marks_of(settings, jobs.get(KIND, id))
        with jobs.database.writing() as connection:
            for job, key, mark in found:
                row = select(tables.jobs.c.spec).where(tables.jobs.c.number == job.number)
                if connection.scalar(row.with_for_update()):  # Another process may be starting too.
                    marks.put(connection, job, key, mark)


def _marks_of(settings: Settings, job: Job) -> Iterator[tuple[Job, str, Mark]]:
    plan = Plan.of(settings, job.spec)
    memory = HandoverMemory.of(job.memory)
    for copy, target in ((memory.copy, plan.target), (memory.dispatch, plan.dispatch)):
        if target and copy.phase is Phase.FINISHED:
            yield job, copy.name, order.Copied.between(plan.source, target).as_mark(target)


def _contains(column: str, json_text: str) -> ColumnElement[bool]:
    return cast(tables.jobs.c[column], Text).contains(json_text, autoescape=True)


def _readable(jobs: Jobs, states: Collection[State], condition: ColumnElement[bool]) -> Iterator[Job]:
    query = select(tables.jobs.c.id).where(tables.jobs.c.kind == KIND, tables.jobs.c.state.in_(states), condition)
    with jobs.database.reading() as connection:
        ids = connection.scalars(query).all()
    for id in ids:
        with suppress(UnknownJob):
            job = jobs.get(KIND, id)
            if job.state in states and not job.damage:
                yield job
