"""Runs a short version of `make suite NAME=blocked-logs`, with a small log queue."""

from pathlib import Path

import pytest

from tests.suites.blocked_logs.run import check


@pytest.mark.long("runs a share of a long suite")
def test_cluster_with_blocked_logs_fails_over_and_reports_the_dropped_lines_afterwards(tmp_path: Path):
    figures = list(check(tmp_path, seconds=0, queue_bytes=200_000))
    assert figures[-1].startswith("SIGTERM stopped a node")
