"""Asks the event service about the jobs that a handover has started or overlaps.

The handover service asks with its own credentials, because a console's page may call only its own service.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx
from google.protobuf.json_format import ParseDict, ParseError
from google.protobuf.message import Message

from lockd.workflows.databases import Address
from lockd.workflows.event.values import lock_of
from lockd.workflows.handover import Settings
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.spec import Plan
from lockd.workflows.http_client import send
from lockd.workflows.jobs import Job
from lockd.workflows.jobs.store import PAGE_MAX
from lockd.workflows.serving.event_messages import from_struct
from lockd.workflows.serving.rest_events import page_of
from lockd.workflows.steps import Failed, TryAgain
from lockd_client.proto import event_pb2
from lockd_client.proto import handover_pb2 as pb

TIMEOUT_S = 5.0
PAGES_MAX = 10  # for each database
SINGLE_JOBS_MAX = 10  # Jobs that no list has are requested one by one.


class _NotFound(Exception):
    """The event service lacks a job, or is Ensembl's and lacks the whole API."""


def event_jobs_of(settings: Settings, job: Job, may_see: Callable[[str], bool]) -> pb.ListEventJobsResponse:
    """Returns a handover's event jobs. `may_see` says whether the caller's prefixes cover the name of a job's lock."""
    found = pb.ListEventJobsResponse(started=HandoverMemory.of(job.memory).event_jobs)
    if job.damage or not settings.events:
        return found
    try:
        listed = {(each.process, each.id): each for each in _jobs_on_databases(settings, job)}
        for each in listed.values():
            message = _message(settings, each)
            if not may_see(lock_of(message.process, message.genome)):
                continue
            if each.correction.handover == job.id:
                found.overlapped.append(message)
            elif each.state == event_pb2.RUNNING and job.ended is None and not HandoverMemory.of(job.memory).is_loaded:
                found.running.append(message)
        _add_states(settings, [each for each in found.started if may_see(lock_of(each.process, each.genome))], listed)
    except _NotFound:
        pass
    except (Failed, TryAgain) as error:
        found.missing = str(error)
    return found


def _jobs_on_databases(settings: Settings, job: Job) -> Iterator[event_pb2.Job]:
    """Yields the jobs on each database that a handover replaces or drops, newest first."""
    plan = Plan.of(settings, job.spec)
    for database in (*plan.targets, *map(plan.target.with_name, HandoverMemory.of(job.memory).superseded)):
        yield from _jobs_on(settings, database)


def _jobs_on(settings: Settings, database: Address) -> Iterator[event_pb2.Job]:
    query = {"database": database.safe_uri, "pageSize": PAGE_MAX}
    for _ in range(PAGES_MAX):
        page = _get(settings, f"jobs?{urlencode(query)}", event_pb2.ListResponse())
        yield from page.jobs
        if not page.next_page_token:
            return
        query["pageToken"] = page.next_page_token
    raise Failed(f"{database} has too many jobs to list them here")


def _add_states(
    settings: Settings, started: list[pb.EventJob], listed: Mapping[tuple[str, str], event_pb2.Job]
) -> None:
    """Fills in the jobs that a handover remembers. The list lacks deleted ones, and those from before release 0.21."""
    requests_left = SINGLE_JOBS_MAX
    for each in started:
        if not each.url.startswith(f"{_root(settings)}/"):  # It is in Ensembl's service, or event_uri has changed.
            continue
        each.id = dict(parse_qsl(urlsplit(each.url).query)).get("id", "")
        job = listed.get((each.process, each.id))
        if job is None and requests_left:
            requests_left -= 1
            path = f"jobs/{quote(each.process, safe='')}/{quote(each.id, safe='')}"
            try:
                job = _get(settings, path, event_pb2.GetResponse()).job
            except _NotFound:
                each.state = "DELETED"
        if job is not None:
            each.state = event_pb2.State.Name(job.state)


def _message(settings: Settings, job: event_pb2.Job) -> pb.EventJob:
    event: dict[str, Any] = from_struct(job.event)
    return pb.EventJob(
        type=str(event.get("type", "")),
        genome=str(event.get("genome", "")),
        process=job.process,
        id=job.id,
        url=f"{_root(settings)}/{page_of(job)}",
        state=event_pb2.State.Name(job.state),
    )


def _root(settings: Settings) -> str:
    """Returns the URL of the event service without its credentials."""
    parts = urlsplit(settings.events)
    return parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()


def _get[Reply: Message](settings: Settings, path: str, reply: Reply) -> Reply:
    """Fills a reply from the event service's API, and returns it. Raises _NotFound, Failed or TryAgain."""
    url = f"{settings.events}/v1/{path}"
    response, text = send(
        "the event service", "GET", url, None, settings.credentials, takes_token=True, timeout=TIMEOUT_S
    )
    if response.status_code == httpx.codes.NOT_FOUND:
        raise _NotFound
    if not response.is_success:
        raise Failed(f"the event service answered {response.status_code} {response.reason_phrase}")
    try:
        return ParseDict(json.loads(text), reply, ignore_unknown_fields=True)
    except ValueError, TypeError, ParseError:
        raise Failed("the answer of the event service cannot be read") from None
