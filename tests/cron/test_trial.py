"""Runs a short share of `make crontabs` on a fake clock."""

import pytest

from tests.cron.trial import run_trial


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.external  # flock
def test_each_due_run_succeeds_once_through_each_kind_of_fault(tmp_path):
    summary = run_trial(tmp_path, jobs=2, rounds=7, seed=1, is_fake=True)
    assert summary.count("': 1") == 6, summary
