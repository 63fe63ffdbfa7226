"""Submits jobs to Ensembl's datacheck, copy and metadata services, and polls them until they end.

Each job is submitted only once, even if the worker is killed, because its id is stored before polling starts. If the
response with the id was lost, the job is searched for in the service's list. Without that list, it is
submitted again with a warning.
"""

import json
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote

import httpx

from lockd.workflows.credentials import ServiceCredentials
from lockd.workflows.databases import Address
from lockd.workflows.handover.memory import Receipt, RemoteJob
from lockd.workflows.handover.settings import Settings
from lockd.workflows.http_client import Unreachable, send
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Failed, Run, TryAgain

REASON_MAX = 500  # characters of a service's error message

FIRST_WAIT_S = 0.5
BACKOFF_FACTOR = 1.5  # each polling interval is this many times longer than the previous one

SERVER_ERRORS_MAX = 4  # submissions answered with status 500 before the job counts as refused
LIST_ERRORS_MAX = 2  # errors of a service's list that are retried before a job is submitted without it
REFUSALS_MAX = 5  # consecutive refused polls before a job counts as gone

IN_PROGRESS = ("incomplete", "running", "submitted")  # statuses of the datacheck and metadata services

_UNREADABLE = re.compile(r"[^ -~]|\\|#(?=[\w:]+#|expr\()")
_BUSY = (408, 425, 429)
_DATABASE_ERROR = "DB error for job"  # Ensembl's services report an outage of their own database like this, as a 404


class ServerError(TryAgain):
    """A service answered with status 500, which may be an outage or its way of refusing a request."""


@dataclass(frozen=True, slots=True)
class Service:
    """One of Ensembl's services. `name` appears in messages, like `the datacheck service`; `jobs` is its jobs URL."""

    name: str
    jobs: str
    credentials: ServiceCredentials = ServiceCredentials()
    takes_token: bool = False
    """Whether a 401 from this service is answered with a token."""
    hint: str = ""
    """The likely cause when the service keeps answering a submission with status 500."""
    allows_duplicates: bool = True
    """False if two such jobs must not run at once, so that the list is needed after a lost response."""
    describe: Callable[[Mapping[str, Any]], str] = lambda _job: ""
    """Returns a message about the progress of an unfinished job, or an empty string if the job shows none."""


def run_remote_job(
    run: Run,
    remote: RemoteJob,
    service: Service,
    request: Mapping[str, Any],
    matches: Callable[[Mapping[str, Any]], bool],
    has_ended: Callable[[Mapping[str, Any]], bool],
    settings: Settings,
    *,
    may_submit: bool = True,
) -> Mapping[str, Any]:
    """Submits a request unless an earlier attempt has, and returns the remote job once it has succeeded or failed.

    The remote job's id is remembered in `remote`. `matches` recognizes this request's job in the service's list.
    Without `may_submit`, this only waits for a job that exists. Raises Failed, TryAgain or Stopped.
    """
    if not (remote.receipt or may_submit):
        remote.receipt = _recover(run, remote, service, matches, has_ended)
    receipt = remote.receipt or _submit(run, remote, service, request, matches, has_ended)
    id = receipt["id"]
    wait, refusals = FIRST_WAIT_S, 0
    while True:
        try:
            job = call(service, "GET", f"{service.jobs}/{quote(str(id), safe='')}")
        except Failed:  # the job may well be running: a proxy answers 404 while its backend is being replaced
            refusals += 1
            if refusals == REFUSALS_MAX:
                raise
        else:
            refusals = 0
            if not isinstance(job, dict) or not (job.get("status") or job.get("overall_status")):
                raise TryAgain(f"{service.name} returned no status for its job {id}")
            if has_ended(job):
                return job
            run.status(service.describe(job) or _waiting_message(service, id))
        if time.time() - receipt["since"] > settings.service_max_s:
            raise Failed(f"{service.name} has not finished its job {id} within {settings.service_max_s / 3600:g} hours")
        run.pause(min(wait, settings.retry_wait_s))
        wait *= BACKOFF_FACTOR


def part_of(job: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Returns an object in a service's job, such as its output, or an empty one if it is missing or not an object."""
    value = job.get(name)
    return value if isinstance(value, dict) else {}


def shared_text(text: str) -> str:
    """Returns a text that survives in a service's job, with a question mark for each character that would not.

    The services cannot read a job back unless it is printable ASCII without backslashes, and eHive evaluates #name#.
    """
    return _UNREADABLE.sub("?", text)


def shared_uri(address: Address, user: str = "") -> str:
    """Returns an address for another service: without the password, and with another user name if one is given.

    Ensembl's services show the input of every job to anyone who asks.
    """
    return replace(address, user=user or address.user).safe_uri


def _submit(
    run: Run,
    remote: RemoteJob,
    service: Service,
    request: Mapping[str, Any],
    matches: Callable[[Mapping[str, Any]], bool],
    has_ended: Callable[[Mapping[str, Any]], bool],
) -> Receipt:
    """Submits the job, unless an earlier attempt has done so and has lost the answer."""
    found: list[Any] | None = []
    if remote.was_requested and remote.outdated_ids is None:  # Any job that has ended may be outdated.
        found = (
            None
            if service.allows_duplicates
            else _listed(remote, service, lambda job: matches(job) and not has_ended(job))
        )
    elif remote.was_requested:
        found = _listed(remote, service, matches)
    elif remote.was_reset:
        remote.outdated_ids = _listed(remote, service, matches)
    id = next((each for each in found or () if each not in (remote.outdated_ids or ())), None)
    if id is None:
        answer = _post(run, remote, service, request)
        id = answer.get("job_id") if isinstance(answer, dict) else None
        if id is None:
            raise Failed(f"{service.name} accepted a job, but returned no job_id")
    receipt = Receipt(id=id, since=time.time())
    if found is None:
        run.report(f"Job {id} may repeat one whose answer was lost, since {service.name} did not list its jobs", "WARN")
    remote.receipt = receipt
    run.report(_waiting_message(service, id))
    return receipt


def _waiting_message(service: Service, id: object) -> str:
    return f"Waiting for {service.name}, job {id}: {mask_passwords(service.jobs)}/{id}"


def _recover(
    run: Run,
    remote: RemoteJob,
    service: Service,
    matches: Callable[[Mapping[str, Any]], bool],
    has_ended: Callable[[Mapping[str, Any]], bool],
) -> Receipt:
    """Finds a job whose id was not stored, or raises Failed. It asks only once, so that a rollback cannot hang."""
    outdated = remote.outdated_ids  # If these are unknown, any job that has ended may be outdated.
    try:
        found = _listed(remote, service, lambda job: matches(job) and (outdated is not None or not has_ended(job)))
    except TryAgain:
        found = None
    if found is None:
        run.report(f"A job of this handover may still run in {service.name}, which did not list its jobs", "WARN")
    for id in found or ():
        if id not in (outdated or ()):
            return Receipt(id=id, since=time.time())
    raise Failed(f"{service.name} lists no job of this handover")


def _post(run: Run, remote: RemoteJob, service: Service, request: Mapping[str, Any]) -> Any:
    was_requested = remote.was_requested
    remote.was_requested = True
    run.check()
    try:
        return call(service, "POST", service.jobs, request)
    except Unreachable, Failed:  # This request has created no job, so there is none to look for in the list.
        remote.was_requested = was_requested
        raise
    except ServerError as error:
        errors = remote.server_errors + 1
        if errors >= SERVER_ERRORS_MAX:
            raise Failed(f"{error} ({errors} attempts){service.hint and '. '}{service.hint}") from None
        remote.server_errors = errors
        raise


def _listed(remote: RemoteJob, service: Service, matches: Callable[[Mapping[str, Any]], bool]) -> list[Any] | None:
    """Returns the ids of the matching jobs in the service's list, or None if the service cannot list them."""
    try:
        answer = call(service, "GET", service.jobs)
    except Failed:
        return None
    except Unreachable:  # An outage says nothing about the list.
        raise
    except TryAgain:  # One unreadable job, or too many, can break the list of a service that otherwise works.
        if remote.was_requested and not service.allows_duplicates:
            raise
        if remote.list_errors >= LIST_ERRORS_MAX:
            return None
        remote.list_errors += 1
        raise
    jobs = answer.get("results") if isinstance(answer, dict) else answer
    if not isinstance(jobs, list):
        return None
    return [job.get("job_id", job.get("id")) for job in jobs if isinstance(job, dict) and matches(job)]


def call(service: Service, method: str, url: str, body: Mapping[str, Any] | None = None) -> Any:
    """Sends a request and returns the decoded JSON answer.

    Raises TryAgain if the service is unreachable or reports a temporary error, and Failed if it refuses the request.
    """
    response, text = send(service.name, method, url, body, service.credentials, takes_token=service.takes_token)
    try:
        answer = json.loads(text)
    except ValueError, RecursionError:
        answer = None
    if response.is_success and answer is not None:
        return answer
    reason = f"{service.name} at {mask_passwords(url)} answered {response.status_code}: {_reason(answer, text)}"
    if response.is_client_error and response.status_code not in _BUSY and _DATABASE_ERROR not in text:
        raise Failed(reason)
    if response.is_redirect:
        location = clean_message(response.headers.get("Location", "?"))
        raise Failed(f"{service.name} at {mask_passwords(url)} has moved to {location}")
    raise (ServerError if response.status_code == httpx.codes.INTERNAL_SERVER_ERROR else TryAgain)(reason)


def _reason(answer: Any, text: str) -> str:
    if isinstance(answer, dict):
        answer = answer.get("error") or answer.get("detail") or answer
    return clean_message(json.dumps(answer) if isinstance(answer, dict | list) else str(answer or text or "nothing"))


def clean_message(text: str) -> str:
    """Prepares a service's message for a report: it masks passwords, joins the lines and limits the length."""
    line = " ".join(mask_passwords(text).split())
    return line if len(line) <= REASON_MAX else f"{line[:REASON_MAX]}…"
