"""Checks that a report, which can take a healthy node several seconds, is not cut off like other reads."""

import math

import pytest

from lockd_client import reports
from lockd_client._engine.operation import Operation
from lockd_client._rpc import calls
from lockd_client._rpc.retry import ATTEMPT_S


@pytest.mark.parametrize(("endpoints", "seconds"), [(1, 30), (3, 15)])
def test_client_gives_a_node_longer_to_answer_a_report_request_than_an_ordinary_read(
    endpoints: int, seconds: float
) -> None:
    report = Operation(reports.report("", 0, math.inf, 10), lambda _: None, 0, 30)
    other = Operation(calls.check_token("a", 1), lambda _: None, 0, 30)
    assert (report.unary_timeout(0, endpoints), other.unary_timeout(0, endpoints)) == (seconds, ATTEMPT_S)
