"""All jobs of an event are made, or none.

A process in eHive gets its job there first, which no worker takes yet. Then the jobs that follow these are recorded in
one transaction. From that moment the event is taken. If the transaction fails, what was made before is taken back.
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
from lockd.workflows.event.values import KIND, Rejected
from lockd.workflows.jobs import DatabaseDown, Job, Jobs, OtherJob, Submission, UnknownJob
from lockd.workflows.steps import Failed, TryAgain

_MAIL: Final = re.compile(r"[^\s@,;<>]{1,64}@[^\s@,;<>]{1,255}")
_log: Final = structlog.get_logger("lockd.event")


def start(
    jobs: Jobs, id: str, event: Mapping[str, Any], processes: Sequence[Process], request: str | None = None
) -> tuple[Job, ...]:
    """The jobs, in the order of the processes. id: of the event. request: what of_request() finds them by.

    Raises TryAgain where a database does not answer, Rejected where it cannot take such a job, and OtherJob where id is
    another event's.
    """
    by_hive = defaultdict(list)
    for process in processes:
        if process.hive:
            by_hive[process.hive].append(process)
    shown = {process.name: id for process in processes}
    made: list[tuple[Address, Sequence[int]]] = []
    try:
        for hive, group in by_hive.items():
            ehive.check(hive, [process.analysis for process in group])
        for hive, group in by_hive.items():
            inputs = [(process.analysis, _input(event, at)) for at, process in enumerate(group)]
            numbers = ehive.add(hive, inputs)
            made.append((hive, numbers))
            shown |= {process.name: str(number) for process, number in zip(group, numbers, strict=True)}
        found = {"request": request} if request else {}
        wanted = [_submission(id, event, process, shown[process.name], found) for process in processes]
        return jobs.submit_all(KIND, wanted)
    except (
        DatabaseDown
    ):  # perhaps after it had recorded them; if it does not say, what was made stays, and does no harm
        if present := of_event(jobs, id, event, processes):
            return present
        _withdraw(made)
        raise
    except OtherJob:  # another call with the same id may have been quicker
        _withdraw(made)
        return of_event(jobs, id, event, processes)
    except Failed as error:
        _withdraw(made)
        raise Rejected("type", f"{event['type']} cannot be started: {error}") from None
    except BaseException:
        _withdraw(made)
        raise


def of_event(jobs: Jobs, id: str, event: Mapping[str, Any], processes: Iterable[Process]) -> tuple[Job, ...]:
    """The jobs that are there. Raises OtherJob where they are another event's."""
    found = []
    for process in processes:
        with suppress(UnknownJob):
            found.append(jobs.get(KIND, _task(id, process)))
    if any(job.spec.get("event") != event for job in found):
        raise OtherJob(f"there is another event {id}")
    return tuple(found)


def of_request(jobs: Jobs, request: str, event: Mapping[str, Any]) -> tuple[Job, ...]:
    """The jobs that were started with this id of the caller's own. Raises OtherJob where they are another event's."""
    found = jobs.list(kind=KIND, labels={"request": request}).jobs[::-1]
    if any(job.spec.get("event") != event for job in found):
        raise OtherJob(f"there is another event {request}")
    return found


def hive_of(spec: Mapping[str, Any], lookups: Lookups) -> Address | None:
    """Where the eHive job of a job is; None: it has none. Raises Failed if the look-up file says otherwise by now."""
    if spec.get("hive") is None:
        return None
    process = lookups.processes.get(spec["process"])
    if process is None or process.hive is None or process.hive.resource != spec["hive"]:
        raise Failed(f"job {spec['job']} is in {spec['hive']}, and the process look-up file does not say so any more")
    return process.hive


def _task(id: str, process: Process) -> str:
    return f"{id}:{process.name}"


def _input(event: Mapping[str, Any], place: int) -> Mapping[str, Any]:
    """eHive takes two jobs of an analysis for one if their inputs are the same, so no two have the same time."""
    now = datetime.now(UTC) + timedelta(microseconds=place)
    return {"event": event, "timestamp": now.isoformat(timespec="microseconds")}


def _submission(
    id: str, event: Mapping[str, Any], process: Process, job: str, found_by: Mapping[str, str]
) -> Submission:
    labels = {"process": process.name, "genome": event["genome"], "job": job, **found_by}
    contact = event.get("contact")
    if isinstance(contact, str) and _MAIL.fullmatch(contact) and contact.isprintable():  # who is told of a failure
        labels["contact"] = contact
    return Submission(
        id=_task(id, process),
        spec={
            "event": event,
            "process": process.name,
            "job": job,
            "hive": process.hive.resource if process.hive else None,
        },
        labels=labels,
    )


def _withdraw(made: Iterable[tuple[Address, Sequence[int]]]) -> None:
    for hive, ids in made:
        try:
            ehive.withdraw(hive, ids)
        except (Failed, TryAgain) as error:  # no worker takes them, so they do no harm
            _log.warning("eHive jobs that were not needed stay behind", hive=str(hive), jobs=ids, reason=str(error))
