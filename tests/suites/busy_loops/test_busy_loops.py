"""Checks that `make suite NAME=busy-loops` can run its holders, and that it does not pass if it shows nothing."""

import itertools
import math
import sys
from unittest.mock import Mock

import pytest

from tests.packaging.clients.nodes import running
from tests.suites.busy_loops import run
from tests.suites.busy_loops.run import CLIENTS, CONTROL, Case


@pytest.mark.long("runs a share of a long suite")
def test_holder_reports_a_figure_with_each_client(tmp_path):
    with running(tmp_path, size=1) as cluster:
        for client in CLIENTS:
            assert math.isfinite(run.measure(Case("1.6 ms", client, ttl=3600, seconds=1), sys.executable, cluster))


@pytest.mark.parametrize(
    ("case", "late_s", "busy_s", "problem"),
    [
        (Case("csv"), 0.1, 1e9, "other processes used"),
        (Case("csv"), 1.0, 0, "too late"),
        (CONTROL, 0.1, 0, "this machine hides the fault"),
    ],
)
def test_case_fails_if_it_is_late_or_shows_nothing(monkeypatch, capsys, case, late_s, busy_s, problem):
    monkeypatch.setattr(run, "measure", lambda *_: late_s)
    monkeypatch.setattr(run, "busy_seconds", itertools.count(step=busy_s).__next__)
    assert not run.check(case, sys.executable, Mock())
    assert problem in capsys.readouterr().out
