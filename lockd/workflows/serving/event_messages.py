"""Converts between the event service's values and its protobuf messages."""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from google.protobuf.struct_pb2 import Struct, Value

from lockd.workflows.event import EventJob
from lockd.workflows.event.portable import EXACT_MAX
from lockd.workflows.serving.job_api import milliseconds
from lockd.workflows.serving.paging import RESPONSE_BYTES
from lockd_client.proto import event_pb2 as pb


def from_struct(struct: Struct) -> dict[str, Any]:
    """Returns a Struct as Python values. Whole numbers become integers again, and NaN is kept for validation."""
    return {name: _from_value(value) for name, value in sorted(struct.fields.items())}


def _from_value(value: Value) -> Any:
    match value.WhichOneof("kind"):
        case "number_value":
            number = value.number_value
            return int(number) if number.is_integer() and abs(number) <= EXACT_MAX else number
        case "string_value":
            return value.string_value
        case "bool_value":
            return value.bool_value
        case "struct_value":
            return from_struct(value.struct_value)
        case "list_value":
            return [_from_value(each) for each in value.list_value.values]
    return None


def job_message(job: EventJob, bytes_max: int = RESPONSE_BYTES) -> pb.Job:
    """Converts a job to a message. An event or output that exceeds `bytes_max` is left out and named in `omitted`."""
    message = pb.Job(
        process=job.process,
        id=job.id,
        task=job.task,
        state=job.state.name,
        message=job.message,
        waits_for=job.waits_for,
        waits_for_locks=job.waits_for_locks,
        steps=[step._asdict() for step in job.steps],
        progress_complete=job.progress_complete,
        progress_total=job.progress_total,
        created_ms=milliseconds(job.created),
        completed_ms=milliseconds(job.completed),
        overtaken_by=job.overtaken_by,
        overlapped_by=job.overlapped_by,
    )
    if found := job.correction:
        message.correction.CopyFrom(pb.Correction(kind=found["kind"], handover=found["handover"], url=found["url"]))
    if job.event is not None and not _fill(message.event, job.event, bytes_max - message.ByteSize()):
        message.ClearField("event")
        message.omitted.append("event")
    if job.output is not None and not _fill(message.output, job.output, bytes_max - message.ByteSize()):
        message.ClearField("output")
        message.omitted.append("output")
    return message


def job_messages(jobs: Iterable[EventJob]) -> list[pb.Job]:
    """Converts the jobs of one event for one response. Each message repeats the event while the size limit allows."""
    messages, left = [], RESPONSE_BYTES
    for job in jobs:
        messages.append(job_message(job, left))
        left -= messages[-1].ByteSize()
    return messages


def _fill(struct: Struct, value: Mapping[str, Any], bytes_max: int) -> bool:
    """Copies a value into a Struct, and returns whether it fits."""
    if len(json.dumps(value, ensure_ascii=False)) > 2 * bytes_max:  # much cheaper than building the Struct
        return False
    struct.SetInParent()
    struct.update(value)
    return struct.ByteSize() <= bytes_max
