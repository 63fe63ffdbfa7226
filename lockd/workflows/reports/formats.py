"""What a report looks like where it goes. Passwords are hidden before."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from lockd.workflows.jobs.values import Level
from lockd.workflows.passwords import hidden

SUBJECT_MAX = 120


PROCESSES = {"event": "event_processing"}
"""As whom the services of before reported. Others report by the kind of their jobs."""


def for_amqp(
    *, kind: str, id: str, spec: Mapping[str, Any], progress: tuple[int, int], level: Level, message: str, host: str
) -> dict[str, Any]:
    """The fields that the reporting of Ensembl's services reads. id: empty for what was not taken in."""
    params = _params(spec)
    complete, total = progress
    if id:
        params |= {f"{kind}_token": id, "progress_complete": complete, "progress_total": total}
    return {
        "report_type": level.value,
        "host": host,
        "process": PROCESSES.get(kind, kind),
        "resource": params.get("src_uri") or params.get("genome") or id,
        "params": params,
        "report_time": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f"),
        "message": message,
    }


def routing_key(content: Mapping[str, Any]) -> str:
    return f"report.{content['report_type'].lower()}"


def for_mail(*, kind: str, id: str, spec: Mapping[str, Any], to: str, message: str) -> dict[str, Any]:
    lines = [f"{name}: {value}" for name, value in _params(spec).items() if isinstance(value, str | int) and value]
    which = f"{spec['process']} {spec['job']}" if _event(spec) else id
    text = "\n".join([message, "", *lines, "", f"All that was reported of it: lockd {kind} get {which}", ""])
    return {"to": to, "subject": " ".join(message.split())[:SUBJECT_MAX], "text": text}


def _params(spec: Mapping[str, Any]) -> dict[str, Any]:
    """What was submitted. The job of an event has the event's fields, and says which process and job it is."""
    event = _event(spec)
    return dict(hidden({"process": spec["process"], "job": spec["job"], **event} if event else dict(spec)))


def _event(spec: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """The event that a job is of; None: it is of none, or the event itself."""
    event = spec.get("event")
    return event if isinstance(event, Mapping) and "job" in spec and "process" in spec else None
