"""Implements the calls that keep and return the output of a scheduled job's latest failure."""

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.server.services.translate import Fields, RequestContext
from lockd_client.proto import lockd_pb2 as pb


def keep_output(message: pb.KeepOutputRequest, call: c.CallId, context: RequestContext) -> c.KeepOutput:
    return c.KeepOutput(
        call=call,
        caller=context.identity,
        name=message.name,
        key=message.key,
        attempt=message.attempt,
        host=message.host,
        text=message.text,
    )


def keep_output_response(outcome: o.OutputKept, clock_ms: int) -> Fields:
    return {"kept": outcome.is_kept, "clock_ms": clock_ms}


def get_output(message: pb.GetOutputRequest, call: c.CallId, _context: RequestContext) -> c.GetOutput:
    return c.GetOutput(call=call, name=message.name)


def get_output_response(outcome: o.OutputFound, clock_ms: int) -> Fields:
    if (kept := outcome.output) is None:
        return {"clock_ms": clock_ms}
    output = pb.KeptOutput(
        key=kept.key, attempt=kept.attempt, host=kept.host, text=kept.text, kept_unix_ms=kept.kept_unix_ms
    )
    return {"output": output, "clock_ms": clock_ms}
