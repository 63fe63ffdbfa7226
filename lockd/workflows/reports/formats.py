"""Formats reports as RabbitMQ messages and as email. Passwords in a job's spec are masked."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from lockd.workflows.jobs.values import Level
from lockd.workflows.passwords import mask_passwords

SUBJECT_MAX = 120
_INTERNAL_FIELDS = ("required_checks", "removed_checks", "console")


PROCESSES = {"event": "event_processing"}
"""Maps a kind of job to the `process` name in Ensembl's reports. Other kinds are reported under their own name."""


def for_amqp(
    *, kind: str, id: str, spec: Mapping[str, Any], progress: tuple[int, int], level: Level, message: str, host: str
) -> dict[str, Any]:
    """Returns a report with the fields that Ensembl's reporting reads. `id` is empty for a rejected submission."""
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
    text = "\n".join([message, "", *lines, "", f"To see all reports, run: lockd {kind} get {which}", ""])
    return {"to": to, "subject": " ".join(message.split())[:SUBJECT_MAX], "text": text}


def _params(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a job's input with passwords masked. For an event, that is its fields plus the process and job id."""
    event = _event(spec)
    if event:
        return dict(mask_passwords({"process": spec["process"], "job": spec["job"], **event}))
    return dict(mask_passwords({name: value for name, value in spec.items() if name not in _INTERNAL_FIELDS}))


def _event(spec: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Returns the event in the spec of an event's job. Returns None for a handover or for a rejected event."""
    event = spec.get("event")
    return event if isinstance(event, Mapping) and "job" in spec and "process" in spec else None
