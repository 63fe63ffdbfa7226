"""Tells the service `lockd event serve` that data has changed: the EventClient of Ensembl with the same methods.

    from lockd_client.event import EventClient

    client = EventClient("http://localhost:2191/")
    started = client.submit_event({"type": "new_assembly", "genome": "homo_sapiens"})
    for each in started["processes"]:
        client.retrieve_job(each["process"], each["job"])["status"]

A script of before changes this import and the URI. docs/ensembl-clients.md says what else differs.
"""

import logging
import os
import uuid
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Literal

from lockd_client._ensembl.http import TIMEOUT_S, Access, Conflict, NoAnswer, NotFound, NotTaken, Service, ServiceError
from lockd_client.errors import InvalidArgument

__all__ = ["Conflict", "EventClient", "NoAnswer", "NotFound", "NotTaken", "ServiceError"]

ADDRESS = "http://localhost:2191/"

_log = logging.getLogger(__name__)
_JOBS = "jobs"


class EventClient:
    """Thread-safe. Besides what is named at each method all of them raise LockdErrors, such as NoAnswer."""

    def __init__(
        self,
        uri: str = ADDRESS,
        *,
        timeout: float | timedelta = TIMEOUT_S,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        cacert: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        insecure: bool = False,
    ) -> None:
        """uri: of the service. timeout: seconds for a call, in which it is tried again if there is no answer. The rest
        is as for LockdClient: it says who you are, and whom to trust where uri is https://.

        Raises InvalidArgument, which is a ValueError.
        """
        access = Access(token=token, token_file=token_file, cacert=cacert, cert=cert, key=key, insecure=insecure)
        self._service = Service(uri, timeout, access)
        self.uri = self._service.uri

    def submit_job(self, event: Mapping[str, Any]) -> Any:
        """Starts what follows an event, and returns the id of its first job. submit_event() tells of all of them."""
        return self.submit_event(event)["job_id"]

    def submit_event(
        self, event: Mapping[str, Any], *, if_running: Literal["wait", "refuse"] = "wait", id: str | None = None
    ) -> dict[str, Any]:
        """Starts all processes of an event, or none: {event, processes: [{process, job, task}], job_id}.

        event: type and genome, and whatever its processes need. if_running: where one of them runs for that genome.
        id: with one of your own the same call can be made again later, such as after NoAnswer: it starts nothing twice.

        Raises InvalidArgument for what the service does not take, and Conflict where a process runs (refuse).
        """
        for field in ("type", "genome"):
            if not event.get(field):
                raise InvalidArgument(f"{field} is missing from the event")
        id = id or str(uuid.uuid4())
        _log.info("Submitting event %s of %s", event["type"], event["genome"])
        policy = None if if_running == "wait" else if_running
        try:
            found: dict[str, Any] = self._service.post(_JOBS, body=event, id=id, if_running=policy)
        except NoAnswer as error:
            hint = f"It may have been submitted anyway: submit it again with id={id!r}."
            raise NoAnswer(f"{error.last_error}. {hint}", status=error.status) from None
        return found

    def list_jobs(self, process: str) -> list[dict[str, Any]]:
        """The newest first. In eHive, those that others made there follow, the newest 100. Raises NotFound."""
        found: list[dict[str, Any]] = self._service.get(_JOBS, process)
        return found

    def retrieve_job(self, process: str, job_id: int | str) -> dict[str, Any]:
        """{id, input, status, …}. status: submitted, running, complete or failed. Raises NotFound."""
        return self._job(process, job_id)

    def retrieve_job_failure(self, process: str, job_id: int | str) -> dict[str, Any]:
        """{msg}: why it failed; empty if it has not. Raises NotFound."""
        return self._job(process, job_id, format="failures")

    def retrieve_job_email(self, process: str, job_id: int | str, email: str | None = None) -> dict[str, Any]:
        """As retrieve_job(), with that address in it. Raises NotFound."""
        return self._job(process, job_id, format="email", email=email)

    def retry_job(self, process: str, job_id: int | str) -> dict[str, Any]:
        """Runs a failed job again under the same id, and returns it as retrieve_job() does.

        Raises NotFound, or Conflict if the job has not failed or was not started by an event.
        """
        request_id = str(uuid.uuid4())
        found: dict[str, Any] = self._service.post(_JOBS, process, str(job_id), "retry", body={}, request_id=request_id)
        return found

    def delete_job(self, process: str, job_id: int | str, kill: bool = False) -> bool:
        """Removes this job and nothing else. kill: makes no difference. The result is always True.

        Raises NotFound, and Conflict where a worker has the job in its hands.
        """
        self._service.delete(_JOBS, process, str(job_id))
        return True

    def print_job(self, job: Mapping[str, Any], **_options: Any) -> None:
        """Writes it to the log."""
        _log.info("%s", dict(job))

    def processes(self) -> list[str]:
        """Their names."""
        found: list[str] = self._service.get("processes")
        return found

    def events(self) -> list[str]:
        """The types of events that something follows."""
        found: list[str] = self._service.get("events")
        return found

    def _job(self, process: str, job_id: int | str, **query: str | None) -> dict[str, Any]:
        found: dict[str, Any] = self._service.get(_JOBS, process, str(job_id), **query)
        return found
