"""Creates all jobs of an event, or none.

Each eHive process first gets a blocked job in its pipeline. Then all of the event's jobs are stored in the job database
in one transaction, and from that moment the event is accepted. If the transaction fails, the eHive jobs are removed
again.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import structlog

from lockd.workflows.databases import Address
from lockd.workflows.event import ehive
from lockd.workflows.event.lookups import Lookups, Process
from lockd.workflows.event.memory import EventMemory
from lockd.workflows.event.portable import is_same_json
from lockd.workflows.event.values import KIND, database_label, database_of
from lockd.workflows.jobs import DatabaseDown, IdConflict, Job, Jobs, Submission, UnknownJob
from lockd.workflows.jobs.sessions import TooLarge
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Failed, TryAgain

_MAIL: Final = re.compile(r"[^\s@,;<>]{1,64}@[^\s@,;<>]{1,255}")
_RECENT: Final = 16  # Concurrent submissions may store their jobs in another order than that of their eHive ids.
_log: Final = structlog.get_logger("lockd.event")


def create_jobs(
    jobs: Jobs, id: str, event: Mapping[str, Any], processes: Sequence[Process], request: str | None = None
) -> tuple[Job, ...]:
    """Creates the jobs of the event with this `id`, and returns them in the order of `processes`.

    `request` is the caller's own id, by which jobs_of_request() finds them. Raises TryAgain if a database is
    unreachable, Rejected if a database cannot take the job, or IdConflict if `id` belongs to a different event.
    """
    by_hive = defaultdict(list)
    for process in processes:
        if process.hive:
            by_hive[process.hive].append(process)
    job_ids = {process.name: id for process in processes}
    origins = {process.name: _new_origin(event, process, at) for at, process in enumerate(processes) if process.hive}
    created: list[tuple[Address, Mapping[int, ehive.Origin]]] = []
    try:
        for hive, group in by_hive.items():
            ehive.check(hive, [process.analysis for process in group])
        for hive, group in by_hive.items():
            new = [origins[process.name] for process in group]
            numbers = ehive.add(hive, [(each.analysis, each.input) for each in new], above=_highest_id(jobs, group))
            created.append((hive, dict(zip(numbers, new, strict=True))))
            job_ids |= {process.name: str(number) for process, number in zip(group, numbers, strict=True)}
        found = {"request": request} if request else {}
        wanted = [_submission(id, event, each, job_ids[each.name], origins.get(each.name), found) for each in processes]
        return jobs.submit_all(KIND, wanted)
    except DatabaseDown:
        # The commit may have succeeded. If this query fails too, the eHive jobs stay behind, blocked and harmless.
        if existing := jobs_of_event(jobs, id, event, processes):
            return existing
        _withdraw(created)
        raise
    except IdConflict:  # a concurrent call with the same id may have won
        _withdraw(created)
        return jobs_of_event(jobs, id, event, processes)
    except (Failed, TooLarge) as error:
        _withdraw(created)
        raise Rejected("type", f"{event['type']} cannot be started: {error}") from None
    except BaseException:
        _withdraw(created)
        raise


def jobs_of_event(jobs: Jobs, id: str, event: Mapping[str, Any], processes: Iterable[Process]) -> tuple[Job, ...]:
    """Returns the existing jobs of the event with this id. Raises IdConflict if they belong to a different event."""
    found = []
    for process in processes:
        with suppress(UnknownJob):
            found.append(jobs.get(KIND, _task(id, process)))
    if not all(_is_of(event, job) for job in found):
        raise IdConflict(f"a different event already has the id {id}")
    return tuple(found)


def jobs_of_request(jobs: Jobs, request: str, event: Mapping[str, Any]) -> tuple[Job, ...]:
    """Returns the jobs that were submitted with a caller's id.

    Raises IdConflict if they belong to a different event.
    """
    pages = [jobs.list(kind=KIND, labels={"request": request})]
    while pages[-1].before:
        pages.append(jobs.list(kind=KIND, labels={"request": request}, before=pages[-1].before))
    found = tuple(job for page in pages for job in page.jobs)[::-1]
    if not all(_is_of(event, job) for job in found):
        raise IdConflict(f"a different event already has the id {request}")
    return found


def process_of(spec: Mapping[str, Any], lookups: Lookups) -> Process:
    """Returns the process that a job runs. Raises Failed if the process lookup file no longer lets it run."""
    name = spec["process"]
    if name not in lookups.processes:
        raise Failed(f"the process {name} is no longer in the process lookup file")
    return lookups.processes[name]


def check_runnable(spec: Mapping[str, Any], lookups: Lookups) -> None:
    """Checks that a job's process has not been changed so that the job cannot run it. Raises Failed."""
    process = process_of(spec, lookups)
    if process.command and spec.get("hive"):
        raise Failed(f"{process.name} was an analysis in eHive, but is now a command. Submit the event again")
    if process.hive and hive_of(spec, lookups) is None:
        raise Failed(f"{process.name} was a command, but is now an analysis in eHive. Submit the event again")


def hive_of(spec: Mapping[str, Any], lookups: Lookups) -> Address | None:
    """Returns the eHive database that a job runs in, or None for a command.

    Raises Failed if the process lookup file no longer names that database.
    """
    if spec.get("hive") is None:
        return None
    process = lookups.processes.get(spec["process"])
    if process is None or process.hive is None or process.hive.resource != spec["hive"]:
        raise Failed(f"job {spec['job']} is in {spec['hive']}, which the process lookup file no longer names")
    return process.hive


def ehive_job_of(spec: Mapping[str, Any], memory: EventMemory, lookups: Lookups) -> tuple[int, ehive.Origin]:
    """Returns the id and the origin of a job's present row in the pipeline that hive_of() has returned."""
    first, analysis = int(spec["job"]), lookups.processes[spec["process"]].analysis
    if repetition := memory.repetition_in_ehive:
        return repetition["id"], ehive.Origin(analysis, spec["event"], repetition["timestamp"], repeats=first)
    return first, ehive.Origin(analysis, spec["event"], spec.get("timestamp"))


def _is_of(event: Mapping[str, Any], job: Job) -> bool:
    """Returns whether a job was created for this event. Its passwords may have been erased since."""
    return any(is_same_json(job.spec.get("event"), each) for each in (event, mask_passwords(event)))


def _task(id: str, process: Process) -> str:
    return f"{id}:{process.name}"


def _new_origin(event: Mapping[str, Any], process: Process, index: int) -> ehive.Origin:
    """Describes a new eHive job. Its timestamp is unique, because eHive merges jobs with identical inputs."""
    now = datetime.now(UTC) + timedelta(microseconds=index)
    return ehive.Origin(process.analysis, event, now.isoformat(timespec="microseconds"))


def _highest_id(jobs: Jobs, processes: Iterable[Process]) -> int:
    """Returns the highest eHive id of these processes' jobs. Callers name a job by that id, so it must not recur."""
    pages = (jobs.list(kind=KIND, labels={"process": process.name}, limit=_RECENT) for process in processes)
    return max((int(job.spec["job"]) for page in pages for job in page.jobs if job.spec.get("hive")), default=0)


def _submission(
    id: str,
    event: Mapping[str, Any],
    process: Process,
    job: str,
    origin: ehive.Origin | None,
    found_by: Mapping[str, str],
) -> Submission:
    labels = {"process": process.name, "genome": event["genome"], "job": job, **found_by}
    if database := database_of(event):
        labels["database"] = database_label(database)
    contact = event.get("contact")
    if isinstance(contact, str) and _MAIL.fullmatch(contact) and contact.isprintable():  # notified of a failure
        labels["contact"] = contact
    return Submission(
        id=_task(id, process),
        spec={
            "event": event,
            "process": process.name,
            "job": job,
            "hive": process.hive.resource if process.hive else None,
            **({"timestamp": origin.timestamp} if origin else {}),
        },
        labels=labels,
    )


def _withdraw(created: Iterable[tuple[Address, Mapping[int, ehive.Origin]]]) -> None:
    for hive, ids in created:
        try:
            ehive.withdraw(hive, ids)
        except (Failed, TryAgain) as error:  # they are blocked, so they do no harm
            _log.warning("could not remove unused eHive jobs", hive=str(hive), jobs=list(ids), reason=str(error))
