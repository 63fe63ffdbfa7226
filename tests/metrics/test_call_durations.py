"""Tests that no wait for a lock is timed as a call, however it ends and on whichever transport."""

from time import monotonic

import pytest

from lockd.serving.metrics.calls import CallMetrics
from lockd_client.proto import lockd_pb2 as pb

ENDS_OF_WAITS = [pb.DONE, pb.ATTEMPTS_EXHAUSTED, pb.TIMED_OUT, pb.CANCELLED, pb.DEADLOCK, pb.TOO_FEW_SLOTS, pb.LOST]


def unary(calls: CallMetrics, method: str, fields) -> None:
    with calls.measure(method) as call:
        call.record_response(getattr(pb, f"{method}Response")(**fields))


def on_a_stream(calls: CallMetrics, method: str, fields) -> None:
    calls.record_batch((monotonic(), [(method, fields, monotonic())]))


@pytest.mark.parametrize("answer", [unary, on_a_stream])
@pytest.mark.parametrize(
    ("method", "fields", "is_timed"),
    [
        *(("Lock", {"outcome": outcome}, False) for outcome in ENDS_OF_WAITS),
        ("Lock", {"outcome": pb.GRANTED, "waited_ms": 1}, False),
        ("Lock", {"outcome": pb.GRANTED}, True),
        ("Lock", {"outcome": pb.HELD_BY_OTHER}, True),
        ("Cancel", {"outcome": pb.CANCELLED}, True),
    ],
)
def test_call_is_always_counted_but_timed_only_if_it_has_not_waited(answer, method, fields, is_timed):
    calls = CallMetrics()
    answer(calls, method, fields)
    assert calls.counts() == {(method, pb.Outcome.Name(fields["outcome"])): 1}
    assert (method in calls.durations) == is_timed
