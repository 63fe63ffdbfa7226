"""Provides a drop-in replacement for Ensembl's EventClient, which reports data changes to `lockd event serve`.

    from lockd_client.event import EventClient

    client = EventClient("http://localhost:2191/")
    started = client.submit_event({"type": "new_assembly", "genome": "homo_sapiens"})
    for job in started["processes"]:
        client.retrieve_job(job["process"], job["job"])["status"]

An existing script needs only this import and the new URI. docs/workflows/ensembl.md lists the other differences.
"""

import logging
import os
import uuid
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Literal

from lockd_client._config.settings import ClientArguments
from lockd_client._ensembl.http import TIMEOUT_S, Conflict, NoAnswer, NotFound, NotTaken, Service, ServiceError
from lockd_client.errors import InvalidArgument

__all__ = ["Conflict", "EventClient", "NoAnswer", "NotFound", "NotTaken", "ServiceError"]

ADDRESS = "http://localhost:2191/"

_log = logging.getLogger(__name__)
_JOBS = "jobs"


class EventClient:
    """A client of the event service. It is thread-safe, and any method can raise a LockdError such as NoAnswer."""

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
        """Create a client for the event service at `uri`, or raise InvalidArgument if a setting is invalid.

        `timeout` limits each call in seconds, including retries. The other arguments are the credentials and the
        trusted CA, as in LockdClient.
        """
        access = ClientArguments(
            token=token, token_file=token_file, cacert=cacert, cert=cert, key=key, insecure=insecure
        )
        self._service = Service(uri, timeout, access)
        self.uri = self._service.uri

    def submit_job(self, event: Mapping[str, Any]) -> Any:
        """Submit an event, and return the id of the first job that it starts. `submit_event()` returns all of them."""
        return self.submit_event(event)["job_id"]

    def submit_event(
        self, event: Mapping[str, Any], *, if_running: Literal["wait", "refuse"] = "wait", id: str | None = None
    ) -> dict[str, Any]:
        """Start all of an event's processes, or none, and return `{event, processes: [{process, job, task}], job_id}`.

        Args:
            event: The `type` and `genome`, and any fields that the processes need.
            if_running: Whether to wait or to raise Conflict if one of the processes is running for that genome.
            id: Your own id for the event. Repeating the call with it, as after NoAnswer, starts nothing twice.

        Raises:
            InvalidArgument: The service rejected the event.
            Conflict: A process is running, and `if_running` is "refuse".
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
        """Return the jobs of a process, newest first, or raise NotFound for an unknown process.

        For an eHive process, the list ends with the 100 newest jobs that others created in the pipeline. A
        RuntimeWarning says if jobs are left out, as they are beyond 10,000 jobs or 16 MiB.
        """
        found: list[dict[str, Any]] = self._service.get(_JOBS, process)
        return found

    def retrieve_job(self, process: str, job_id: int | str) -> dict[str, Any]:
        """Return a job as `{id, input, status, …}`, or raise NotFound.

        The status is `submitted`, `running`, `complete` or `failed`.
        """
        return self._job(process, job_id)

    def retrieve_job_failure(self, process: str, job_id: int | str) -> dict[str, Any]:
        """Return why a job failed as `{msg}`, which is empty if it has not failed.

        Raises NotFound for an unknown job.
        """
        return self._job(process, job_id, format="failures")

    def retrieve_job_email(self, process: str, job_id: int | str, email: str | None = None) -> dict[str, Any]:
        """Return a job as `retrieve_job()` does, with the given email address added."""
        return self._job(process, job_id, format="email", email=email)

    def retry_job(self, process: str, job_id: int | str, *, out_of_order: bool = False) -> dict[str, Any]:
        """Run a failed or cancelled job again under the same id, and return it as `retrieve_job()` does.

        Raises NotFound, or Conflict if the job is in another state or was not started by an event. It also raises
        Conflict if a newer job has already run the process for the same genome, unless `out_of_order` is true.
        """
        query = {"request_id": str(uuid.uuid4()), "out_of_order": "true" if out_of_order else None}
        found: dict[str, Any] = self._service.post(_JOBS, process, str(job_id), "retry", body={}, **query)
        return found

    def delete_job(self, process: str, job_id: int | str, kill: bool = False) -> bool:
        """Delete one job, and return True. `kill` is ignored.

        Raises NotFound for an unknown job, or Conflict if a worker is running it.
        """
        self._service.delete(_JOBS, process, str(job_id))
        return True

    def print_job(self, job: Mapping[str, Any], **_options: Any) -> None:
        """Write a job to the log."""
        _log.info("%s", dict(job))

    def processes(self) -> list[str]:
        """Return the names of the configured processes."""
        found: list[str] = self._service.get("processes")
        return found

    def events(self) -> list[str]:
        """Return the event types that start at least one process."""
        found: list[str] = self._service.get("events")
        return found

    def _job(self, process: str, job_id: int | str, **query: str | None) -> dict[str, Any]:
        found: dict[str, Any] = self._service.get(_JOBS, process, str(job_id), **query)
        return found
