"""Configures the processes of an event service, and reads the progress of its jobs."""

from dataclasses import replace
from typing import Any

from lockd.workflows.event import EventJob, Events, State
from lockd.workflows.event.lookups import Process
from lockd.workflows.jobs import Jobs
from tests.support.eventually import TIMEOUT_S, eventually


def define(events: Events, name: str, script: str = "", /, **fields: Any) -> None:
    """Defines or changes a process, which runs a shell script if one is given, and an event type of the same name."""
    lookups = events.settings.lookups
    process = Process(name, command=("sh", "-c", script)) if script else lookups.processes[name]
    processes = {**lookups.processes, name: replace(process, **fields)}
    lookups = replace(lookups, types={**lookups.types, name: (name,)}, processes=processes)
    events.settings = replace(events.settings, lookups=lookups)


def submit(
    events: Events, type: str, genome: str = "homo_sapiens", *, id: str | None = None, **fields: Any
) -> EventJob:
    """Submits an event that has one process, and returns its job."""
    (job,) = events.submit({"type": type, "genome": genome, **fields}, id=id)
    return job


def is_now(events: Events, job: EventJob, state: State) -> EventJob:
    found = eventually(lambda: now if (now := events.get(job.process, job.id)).state is state else None)
    assert found
    return found


def says(events: Events, job: EventJob, words: str, timeout_s: float = TIMEOUT_S) -> str:
    """Waits until a job's message contains these words, and returns that message."""

    def matching_message() -> str:
        message = events.get(job.process, job.id).message
        return message if words in message else ""

    return eventually(matching_message, timeout_s, every_s=0.05)


def alerts(jobs: Jobs, job: EventJob) -> list[str]:
    """Returns the reports that are mailed to a job's contact."""
    return [report.message for report in jobs.reports("event", job.task) if report.level == "ERROR"]


def has_ended(jobs: Jobs, job: EventJob) -> None:
    eventually(lambda: jobs.get("event", job.task).state.is_final)


def messages(jobs: Jobs, job: EventJob) -> list[str]:
    return [report.message for report in jobs.reports("event", job.task)]
