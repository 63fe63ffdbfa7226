"""Tests that a job records when its steps ran, and which locks it is waiting for."""

from typing import Any

import pytest

from lockd.workflows.jobs import Jobs, State, Submission, trace
from lockd.workflows.steps import Failed, Run
from lockd_client import LockdClient
from tests.workflows.jobs.progress import Serve, ended, is_at

pytestmark = pytest.mark.slow

STEPS = ("first", "second", "third")


def test_job_reports_the_lock_it_waits_for_and_the_timestamps_of_its_steps(
    local_jobs: Jobs, serve: Serve, client: LockdClient
) -> None:
    def first(run: Run) -> None:
        run.lock(exclusive=["db/a"])
        run.remember(kept=True)

    def second(run: Run) -> None:
        raise Failed("it does not work")

    with client.lock("db/a"):
        pool = serve(first, second)
        local_jobs.submit("handover", Submission({}, id="a"))
        assert is_at(local_jobs, "a", State.WAITING).waits_for_locks == ("db/a",)
    job = ended(local_jobs, "a")
    one, two, three = job.step_states(STEPS)
    assert (job.waits_for_locks, one.done, two.done) == ((), True, False)
    assert 0 < one.began_ms <= one.ended_ms <= two.began_ms
    assert two.ended_ms == three.began_ms == 0
    pool.stop()
    again = local_jobs.retry("handover", "a").step_states(STEPS)
    assert (again[0], again[1].began_ms) == (one, 0)


@pytest.mark.parametrize("stored", [None, [], {"steps": {"copy": ["soon"]}}, {"locks": 1}])
def test_malformed_stored_job_step_timings_are_read_as_empty(stored: Any) -> None:
    assert trace.split({"kept": 1, trace.KEY: stored}) == ({"kept": 1}, trace.Trace())
