"""Defines the order of the jobs of one process and genome: one at a time, and never an older after a newer one."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from lockd.workflows.event.values import KIND, name_of
from lockd.workflows.jobs import Job, Jobs
from lockd.workflows.steps import Place

UNDER_WAY: Final = "under_way"
"""The key in a job's memory that is true while its process runs, false afterwards, and absent before."""
WAS_UNDER_WAY: Final = "was_under_way"
"""The key in a job's memory for the value that UNDER_WAY had when the job was retried."""
OUT_OF_ORDER: Final = "out_of_order"
"""The key in a job's memory that is true if an operator has let it run after a newer job."""
OVERTAKEN_BY: Final = "overtaken_by"
"""The key in a job's memory for the id of a newer job that has run, and has then been deleted."""
COMMANDS: Final = "commands"
"""The lane of all commands. Each eHive pipeline has a lane of its own."""
_FOLLOW_UPS: Final = "follow-ups"  # the lane of the jobs whose process has succeeded
FOLLOW_UP_SEED: Final = "follow_up_seed"
"""The key in a job's memory for the random value from which the ids of its follow-up events are derived."""


def place_of(id: str, spec: Mapping[str, Any], memory: Mapping[str, Any]) -> Place:
    """Returns the place of an event's job. See steps.PlaceOf."""
    event, process, hive = spec.get("event"), str(spec.get("process")), spec.get("hive")
    genome = event.get("genome") if isinstance(event, dict) else None
    return Place(
        queue=f"{process}:{genome}",
        name=f"{process} {spec.get('job', id)}",
        lane=_FOLLOW_UPS if FOLLOW_UP_SEED in memory else str(hive or COMMANDS),
        group=process,
        is_under_way=bool(hive and memory.get(UNDER_WAY)),  # A command ends with its worker, but eHive goes on.
        stage=str(memory.get("state", "")),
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
    return name_of(started[-1])[1] if started else str(job.memory.get(OVERTAKEN_BY, ""))


def has_started(job: Job) -> bool:
    """Returns whether a job has started its process. A run does not count while a retry is about to repeat it."""
    return bool(job.done) or UNDER_WAY in job.memory or (job.ended is not None and WAS_UNDER_WAY in job.memory)


def is_untracked(job: Job) -> bool:
    """Returns whether a job has ended or been retried without having seen its end in eHive, where it may still run."""
    if not job.spec.get("hive"):
        return False
    if UNDER_WAY in job.memory:
        return job.ended is not None and bool(job.memory[UNDER_WAY])
    return bool(job.memory.get(WAS_UNDER_WAY))


def will_run_again(job: Job) -> bool:
    """Returns whether a job is a command that was interrupted, and so has yet to run from the beginning."""
    return job.ended is None and not job.spec.get("hive") and bool(job.memory.get(UNDER_WAY))


def _rank(job: Job) -> tuple[bool, int]:
    return place_of(job.id, job.spec, job.memory).rank(job.number)
