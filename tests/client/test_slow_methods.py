"""Checks that a report, which can take a healthy node several seconds, is not cut off like other reads."""

import math

import pytest

from lockd_client import reports
from lockd_client._engine.operation import Operation


@pytest.mark.parametrize(("endpoints", "seconds"), [(1, 30), (3, 15)])
def test_report_waits_for_a_node_that_is_too_busy_to_answer_pings(endpoints: int, seconds: float) -> None:
    report = Operation(reports.report("", 0, math.inf, 10), lambda _: None, 0, 30)
    assert not report.is_watched
    assert report.unary_timeout(0, endpoints) == seconds
