"""Tests the rate limit on warnings that unauthenticated peers can cause."""

import structlog
from structlog.testing import capture_logs

from lockd.logs.rate_limit import RateLimitedLog


def test_repeated_warning_is_logged_once_even_if_its_detail_differs():
    complaints = RateLimitedLog(structlog.get_logger("test"))
    with capture_logs() as lines:
        for number in range(3):
            complaints.warning("kept out", detail=f"try {number}", peer="10.0.0.1")
        complaints.warning("kept out", peer="10.0.0.2")
    assert [(line["peer"], line.get("detail")) for line in lines] == [("10.0.0.1", "try 0"), ("10.0.0.2", None)]


def test_rate_limited_log_caps_the_number_of_distinct_warnings():
    complaints = RateLimitedLog(structlog.get_logger("test"))
    with capture_logs() as lines:
        for number in range(1000):
            complaints.warning("refused", peer=number)
    assert len(lines) == RateLimitedLog.KINDS_MAX
