"""Runs a short share of `make faults NAME=crontabs`, without the faults that wait for a lease to expire."""

import os
from contextlib import closing

import pytest

from tests.suites.faults.workloads.schedulers import Trial


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.linux
@pytest.mark.external  # flock
def test_each_due_run_ends_once_through_restarts_and_edits(tmp_path, lockd_server, lockd_client):
    environment = os.environ | {"LOCKD_ENDPOINTS": lockd_server.endpoint}
    with closing(Trial(tmp_path, lockd_client, environment, jobs=5, seed=1, ttl=600)) as trial:
        for fault in (trial.outlast_period, trial.stop_scheduler, trial.restart_all, trial.edit_file):
            trial.play(fault)
        assert len(trial.due) == 25
