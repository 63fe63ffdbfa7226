"""Asks the event service about the jobs that a handover has started or overlaps.

The handover service asks with its own credentials, because a console's page may call only its own service.
"""

import json
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx
from google.protobuf.json_format import ParseDict, ParseError
from google.protobuf.message import Message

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

TIMEOUT_S = 5.0  # for all requests of one call, which must end before its own caller gives up
PAGES_MAX = 10  # for each database
SINGLE_JOBS_MAX = 10  # Jobs that no list has are requested one by one.


class _NotFound(Exception):
    """The event service lacks a job, or is Ensembl's and lacks the whole API."""


class EventJobs:
    """Reads the jobs in the event service that the setting event_uri names, for one call.

    `may_see` says whether the caller's prefixes cover the name of a job's lock.
    """

    def __init__(self, settings: Settings, challenge: Challenge, may_see: Callable[[str], bool]) -> None:
        self._settings, self._challenge, self._may_see = settings, challenge, may_see
        self._deadline = time.monotonic() + TIMEOUT_S
        parts = urlsplit(settings.events)
        self._root = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()  # without its credentials
        self._public_url = self._root

    def of(self, handover: Job) -> pb.ListEventJobsResponse:
        """Returns a handover's jobs."""
        memory = HandoverMemory.of(handover.memory)
        found = pb.ListEventJobsResponse(started=memory.event_jobs)
        if handover.damage or not self._settings.events:
            return found
        plan = Plan.of(self._settings, handover.spec)
        databases = (*plan.targets, *map(plan.target.with_name, memory.superseded))
        with _noting_trouble(found):
            listed = {(job.process, job.id): job for each in databases for job in self._list(database=each.safe_uri)}
            for job in listed.values():
                message = self._message(job)
                if handover.id in job.overlapped_by:
                    message.retried = not job.HasField("correction")
                    found.overlapped.append(message)
                elif job.state == event_pb2.RUNNING and handover.ended is None and not memory.is_loaded:
                    found.running.append(message)
            self._add_states(filter(self._is_visible, found.started), listed)
        return found

    def count_overlaps(self) -> pb.CountOverlapsResponse:
        found = pb.CountOverlapsResponse()
        with _noting_trouble(found):
            for job in self._list(overlapped="true") if self._settings.events else ():
                for handover in job.overlapped_by:
                    found.jobs[handover] += 1
        return found

    def _is_visible(self, job: pb.EventJob) -> bool:
        return self._may_see(lock_of(job.process, job.genome))

    def _list(self, **query: str) -> Iterator[event_pb2.Job]:
        """Yields the jobs that match a query and that the caller may see, newest first."""
        for _ in range(PAGES_MAX):
            page = self._get(f"jobs?pageSize={PAGE_MAX}&{urlencode(query)}", event_pb2.ListResponse())
            self._public_url = page.public_url or self._root
            yield from (job for job in page.jobs if self._is_visible(self._message(job)))
            if not page.next_page_token:
                return
            query["pageToken"] = page.next_page_token
        raise Failed("there are too many to list them here")

    def _add_states(self, started: Iterable[pb.EventJob], listed: Mapping[tuple[str, str], event_pb2.Job]) -> None:
        """Fills in the jobs that a handover remembers. The list lacks deleted ones, and those from before 0.21."""
        requests_left = SINGLE_JOBS_MAX
        for each in started:
            each.id = dict(parse_qsl(urlsplit(each.url).query)).get("id", "")
            job = listed.get((each.process, each.id))
            # A job with another URL is in Ensembl's service, or may be in one that event_uri named before.
            if job is None and requests_left and each.url.startswith((f"{self._root}/", f"{self._public_url}/")):
                requests_left -= 1
                path = f"jobs/{quote(each.process, safe='')}/{quote(each.id, safe='')}"
                try:
                    job = self._get(path, event_pb2.GetResponse()).job
                except _NotFound:
                    each.state = "DELETED"
            if job is not None:
                each.state = event_pb2.State.Name(job.state)
                each.url = page_of(job, self._public_url)

    def _message(self, job: event_pb2.Job) -> pb.EventJob:
        event = from_struct(job.event)
        return pb.EventJob(
            type=str(event.get("type", "")),
            genome=str(event.get("genome", "")),
            process=job.process,
            id=job.id,
            url=page_of(job, self._public_url),
            state=event_pb2.State.Name(job.state),
        )

    def _get[Reply: Message](self, path: str, reply: Reply) -> Reply:
        """Fills a reply from the event service's API, and returns it. Raises _NotFound, Failed or TryAgain."""
        time_left = self._deadline - time.monotonic()
        if time_left <= 0:
            raise Failed("the event service is slow to answer")
        response, text = send(
            "the event service",
            "GET",
            f"{self._settings.events}/v1/{path}",
            None,
            self._settings.credentials,
            takes_token=True,
            timeout=time_left,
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


@contextmanager
def _noting_trouble(found: pb.ListEventJobsResponse | pb.CountOverlapsResponse) -> Iterator[None]:
    """Ends the block if the event service cannot be read, and puts the reason into a response."""
    try:
        yield
    except _NotFound:
        pass
    except (Failed, TryAgain) as error:
        found.missing = re.sub(r"/v1/jobs\S*", "", str(error))  # A request's path and query would bury the reason.
