"""Defines the order of the jobs of one process and genome: one at a time, and never an older after a newer one."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from lockd.workflows.event.memory import EventMemory
from lockd.workflows.event.values import KIND, PROCESS_STEP, name_of
from lockd.workflows.jobs import Job, Jobs
from lockd.workflows.memory import Phase
from lockd.workflows.steps import Place

COMMANDS: Final = "commands"
"""The lane of all commands. Each eHive pipeline has a lane of its own."""
_FOLLOW_UPS: Final = "follow-ups"  # the lane of the jobs whose process has succeeded


def place_of(id: str, spec: Mapping[str, Any], stored: Mapping[str, Any]) -> Place:
    """Returns the place of an event's job. See steps.PlaceOf."""
    event, process, hive = spec.get("event"), str(spec.get("process")), spec.get("hive")
    genome = event.get("genome") if isinstance(event, dict) else None
    memory = EventMemory.of(stored)
    return Place(
        queue=f"{process}:{genome}",
        name=f"{process} {spec.get('job', id)}",
        lane=_FOLLOW_UPS if memory.has_succeeded else str(hive or COMMANDS),
        group=process,
        is_under_way=bool(hive) and memory.phase is Phase.BEGUN,  # A command ends with its worker, but eHive goes on.
        stage=str(memory.stage),
    )


def competitors_of(jobs: Jobs, job: Job) -> list[Job]:
    """Returns the other jobs of a job's process and genome that matter for its turn, oldest first."""
    found = jobs.competitors(job.number, "genome", job.labels.get("genome", ""))
    return [each for each in found if each.kind == KIND and not each.damage and name_of(each)[0] == name_of(job)[0]]


def ahead_of(job: Job, others: Iterable[Job]) -> Job | None:
    """Returns an unfinished job that must end before this one starts, if there is one."""
    return next((each for each in others if each.ended is None and _rank(each) < _rank(job)), None)


def overtaker_of(job: Job, others: Iterable[Job]) -> str:
    """Returns the id of the newest job that is newer than this one and has started its process, or else ""."""
    started = [each for each in others if each.number > job.number and has_started(each)]
    return name_of(started[-1])[1] if started else EventMemory.of(job.memory).overtaken_by


def has_started(job: Job) -> bool:
    """Returns whether a job has started its process. A run does not count while a retry is about to repeat it."""
    memory = EventMemory.of(job.memory)
    if PROCESS_STEP in job.done or memory.phase is not Phase.NOT_BEGUN:
        return True
    return job.ended is not None and memory.phase_before_retry is not Phase.NOT_BEGUN


def is_untracked(job: Job) -> bool:
    """Returns whether a job has ended or been retried without having seen its end in eHive, where it may still run."""
    if not job.spec.get("hive"):
        return False
    memory = EventMemory.of(job.memory)
    if memory.phase is Phase.NOT_BEGUN:
        return memory.phase_before_retry is Phase.BEGUN
    return job.ended is not None and memory.phase is Phase.BEGUN


def will_run_again(job: Job) -> bool:
    """Returns whether a job is a command that was interrupted, and so has yet to run from the beginning."""
    return job.ended is None and not job.spec.get("hive") and EventMemory.of(job.memory).phase is Phase.BEGUN


def _rank(job: Job) -> tuple[bool, int]:
    return place_of(job.id, job.spec, job.memory).rank(job.number)
