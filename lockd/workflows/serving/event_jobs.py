"""Asks the event service about the jobs that a handover has started or overlaps.

The handover service asks with its own credentials, because a console's page may call only its own service.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx
from google.protobuf.json_format import ParseDict, ParseError
from google.protobuf.message import Message

from lockd.workflows.databases import Address
from lockd.workflows.event.values import lock_of
from lockd.workflows.handover import Settings
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.spec import Plan
from lockd.workflows.http_client import Challenge, send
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


class EventJobs:
    """A thread-safe reader of the jobs in the event service that the setting event_uri names."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._challenge = Challenge()
        parts = urlsplit(settings.events)
        self._root = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()  # without its credentials

    def of(self, handover: Job, may_see: Callable[[str], bool]) -> pb.ListEventJobsResponse:
        """Returns a handover's jobs. `may_see` says whether the caller's prefixes cover the name of a job's lock."""
        memory = HandoverMemory.of(handover.memory)
        found = pb.ListEventJobsResponse(started=memory.event_jobs)
        if handover.damage or not self._settings.events:
            return found
        plan = Plan.of(self._settings, handover.spec)
        databases = (*plan.targets, *map(plan.target.with_name, memory.superseded))
        try:
            listed = {(job.process, job.id): job for database in databases for job in self._jobs_on(database)}
            for job in listed.values():
                message = self._message(job)
                if not may_see(lock_of(message.process, message.genome)):
                    continue
                if job.correction.handover == handover.id:
                    found.overlapped.append(message)
                elif job.state == event_pb2.RUNNING and handover.ended is None and not memory.is_loaded:
                    found.running.append(message)
            self._add_states([job for job in found.started if may_see(lock_of(job.process, job.genome))], listed)
        except _NotFound:
            pass
        except (Failed, TryAgain) as error:
            found.missing = str(error)
        return found

    def _jobs_on(self, database: Address) -> Iterator[event_pb2.Job]:
        query = {"database": database.safe_uri, "pageSize": PAGE_MAX}
        for _ in range(PAGES_MAX):
            page = self._get(f"jobs?{urlencode(query)}", event_pb2.ListResponse())
            yield from page.jobs
            if not page.next_page_token:
                return
            query["pageToken"] = page.next_page_token
        raise Failed(f"{database} has too many jobs to list them here")

    def _add_states(self, started: list[pb.EventJob], listed: Mapping[tuple[str, str], event_pb2.Job]) -> None:
        """Fills in the jobs that a handover remembers. The list lacks deleted ones, and those from before 0.21."""
        requests_left = SINGLE_JOBS_MAX
        for each in started:
            if not each.url.startswith(f"{self._root}/"):  # It is in Ensembl's service, or event_uri has changed.
                continue
            each.id = dict(parse_qsl(urlsplit(each.url).query)).get("id", "")
            job = listed.get((each.process, each.id))
            if job is None and requests_left:
                requests_left -= 1
                path = f"jobs/{quote(each.process, safe='')}/{quote(each.id, safe='')}"
                try:
                    job = self._get(path, event_pb2.GetResponse()).job
                except _NotFound:
                    each.state = "DELETED"
            if job is not None:
                each.state = event_pb2.State.Name(job.state)

    def _message(self, job: event_pb2.Job) -> pb.EventJob:
        event = from_struct(job.event)
        return pb.EventJob(
            type=str(event.get("type", "")),
            genome=str(event.get("genome", "")),
            process=job.process,
            id=job.id,
            url=f"{self._root}/{page_of(job)}",
            state=event_pb2.State.Name(job.state),
        )

    def _get[Reply: Message](self, path: str, reply: Reply) -> Reply:
        """Fills a reply from the event service's API, and returns it. Raises _NotFound, Failed or TryAgain."""
        response, text = send(
            "the event service",
            "GET",
            f"{self._settings.events}/v1/{path}",
            None,
            self._settings.credentials,
            takes_token=True,
            timeout=TIMEOUT_S,
            challenge=self._challenge,
        )
        if response.status_code == httpx.codes.NOT_FOUND:
            raise _NotFound
        if not response.is_success:
            raise Failed(f"the event service answered {response.status_code} {response.reason_phrase}")
        try:
            return ParseDict(json.loads(text), reply, ignore_unknown_fields=True)
        except ValueError, TypeError, ParseError:
            raise Failed("the answer of the event service cannot be read") from None
