"""Reads rows of the job table, including rows whose content is damaged."""

import json
from typing import Any

from sqlalchemy import Text, cast

from lockd.workflows.jobs import tables, trace
from lockd.workflows.jobs.values import Job, State

CANCEL_REQUESTED = "it was cancelled"
"""The value of the `failure` column that asks a job's worker to stop, roll back and mark the job CANCELLED."""

_jobs = tables.jobs
_JSON_TYPES: dict[str, type] = {"spec": dict, "labels": dict, "done": list, "waits_for": list, "memory": dict}

# JSON columns are fetched as text. If the driver decoded them, one damaged row would fail the whole query.
COLUMNS = [
    cast(column, Text).label(column.name) if column.name in _JSON_TYPES else column
    for column in _jobs.c
    if column.name not in ("failure", "fence")
]

HAS_ENDED = _jobs.c.state.in_((State.SUCCEEDED, State.FAILED)) | (
    (_jobs.c.state == State.CANCELLED) & _jobs.c.ended_ms.is_not(None)
)
"""Matches jobs that need no worker. A deleted job is CANCELLED without an end time until it has been rolled back."""


def job_of(row: Any) -> Job:
    """Builds a job from a row of COLUMNS. A column that cannot be decoded is left empty and named in Job.damage."""
    values = {name: decoded(getattr(row, name), kind) for name, kind in _JSON_TYPES.items()}
    damaged = [name for name, value in values.items() if value is None]
    state = State.__members__.get(row.state)
    if state is None:
        damaged.append("state")
    damage = f"its record in the job database cannot be read ({', '.join(damaged)})" if damaged else ""
    memory, traced = trace.split(values["memory"] or {})
    return Job(
        number=row.number,
        kind=row.kind,
        id=row.id,
        spec=values["spec"] or {},
        labels=values["labels"] or {},
        state=state or State.FAILED,
        step=row.step,
        done=tuple(values["done"] or ()),
        message=row.message if state else damage,
        waits_for=tuple(values["waits_for"] or ()),
        progress_complete=row.progress_complete,
        progress_total=row.progress_total,
        memory=memory,
        created=row.created_ms / 1000,
        changed=row.changed_ms / 1000,
        ended=None if row.ended_ms is None else row.ended_ms / 1000,
        revision=row.revision,
        damage=damage,
        trace=traced,
    )


def decoded(text: str | None, kind: type) -> Any:
    """Returns the value of a JSON column, or None if it is not valid JSON of this type."""
    try:
        value = json.loads(text or "")
    except ValueError, RecursionError:
        return None
    return value if isinstance(value, kind) else None
