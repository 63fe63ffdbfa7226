"""A job whose process keeps dying is given up, but only if it makes no progress."""

from collections.abc import Callable
from contextlib import suppress

import pytest

from lockd.workflows.jobs import Job, Jobs, State, Submission, crashes
from lockd.workflows.jobs import context as job_run
from lockd.workflows.steps import Run, Step, Workflow
from lockd_client import LockdClient
from tests.workflows.inline import run_job

pytestmark = pytest.mark.slow

KIND = "handover"
LIMIT = 3

Work = Callable[..., Job]


class Killed(BaseException):
    """Ends an attempt without recording anything, as the death of the process would."""


def die(*_: object) -> None:
    raise Killed


@pytest.fixture
def work(local_jobs: Jobs, lockd_client: LockdClient, monkeypatch: pytest.MonkeyPatch) -> Work:
    """Returns a function that takes one job up again and again until it has ended."""
    monkeypatch.setattr(crashes, "CRASHES_MAX", LIMIT)
    monkeypatch.setattr(crashes, "STAGGER_FROM", 2)
    monkeypatch.setattr(crashes, "STAGGER_MAX_S", 0.0)
    local_jobs.submit(KIND, Submission({}, id="a"))

    def work(act: Callable[[Run], None], undo: Callable[[Run, str], None] | None = None) -> Job:
        workflow = Workflow(KIND, (Step("copy", act),), rollback=undo)
        for _ in range(4 * LIMIT):
            with suppress(Killed):
                run_job(local_jobs, lockd_client, workflow, "a")
                break
        return local_jobs.get(KIND, "a")

    return work


def test_a_job_that_always_crashes_is_rolled_back_and_can_be_retried(work: Work, local_jobs: Jobs) -> None:
    undone = []
    job = work(die, lambda _run, reason: undone.append(reason))
    assert job.state is State.FAILED
    assert "its worker process died 3 times in the step copy" in job.message
    assert len(undone) == 1
    local_jobs.retry(KIND, "a")
    assert work(lambda _run: None).state is State.SUCCEEDED


def test_job_fails_with_an_incomplete_rollback_if_its_rollback_crashes(work: Work) -> None:
    job = work(die, die)
    assert job.state is State.FAILED
    assert job.message.endswith("It was set aside, and its rollback is incomplete")


@pytest.mark.parametrize("progress", ["remembers", "polls"])
def test_job_that_progresses_between_crashes_does_not_reach_the_crash_limit(
    work: Work, monkeypatch: pytest.MonkeyPatch, progress: str
) -> None:
    monkeypatch.setattr(job_run, "STABLE_S", 0.0)
    remaining = list(range(3 * LIMIT))

    def act(run: Run) -> None:
        if remaining:
            table = remaining.pop()
            if progress == "polls":
                run.pause(0)
            else:
                run.remember(table=table)
            raise Killed

    assert work(act).state is State.SUCCEEDED
