"""Keeps the events that the failed and cancelled handovers of earlier releases have not sent.

Those releases stored events only with the job, where a resubmission cannot find them and a deletion would lose them.
"""

import time
from collections.abc import Iterator

from lockd.workflows.databases import announcements
from lockd.workflows.databases.interruption import interrupting
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps.metadata import LOADED, announcement_of
from lockd.workflows.handover.workflow import KIND
from lockd.workflows.jobs import Job, Jobs, State
from lockd.workflows.jobs.store import PAGE_MAX
from lockd.workflows.steps import Failed, TryAgain

TIMEOUT_S = 30.0  # A blocked metadata database must not keep the service from starting.


def record_unsent_events(settings: Settings, jobs: Jobs) -> list[str]:
    """Copies such events into the metadata database, and returns a warning if that fails. It sends nothing.

    A handover is left out if its target has been handed over again since, because its events are then out of date.
    """
    end = time.monotonic() + TIMEOUT_S
    try:
        with interrupting(lambda: time.monotonic() > end):
            for job in _ended_after_loading(jobs):
                plan = Plan.of(settings, job.spec)
                if plan.has_metadata:
                    remembered = announcement_of(job.id, plan, job.memory.get)
                    announcements.record_abandoned(settings.metadata_store, job.id, remembered)
    except (Failed, TryAgain) as error:
        return [f"the unsent events of failed handovers will be looked for again at the next start: {error}"]
    return []


def _ended_after_loading(jobs: Jobs) -> Iterator[Job]:
    before = 0
    while True:
        page = jobs.list(kind=KIND, states=(State.FAILED, State.CANCELLED), before=before, limit=PAGE_MAX)
        yield from (job for job in page.jobs if job.memory.get(LOADED) and not job.damage)
        if not page.before:
            return
        before = page.before
