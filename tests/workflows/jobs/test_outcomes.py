"""Tests which errors end a job, which are retried and for how long, and what the job then reports."""

import errno
import ssl

import pytest
from sqlalchemy.exc import DBAPIError

from lockd.workflows.jobs import Level, State, Submission, claims, crashes
from lockd.workflows.jobs.context import JobRun
from lockd.workflows.jobs.retry import backoff_delay, describe_error, is_permanent, is_transient
from lockd.workflows.steps import Failed, Signalled, Step, Stopped, TryAgain, Workflow, current_run
from lockd_client.errors import ClientClosed, OutcomeUnknown
from tests.workflows.handover.samples import execute
from tests.workflows.inline import InlineWorker, idle

pytestmark = pytest.mark.slow

KIND = "handover"
OUTAGE_MAX = 10


class Scripted:
    """Runs a job with two steps, and records their calls. The second step and the rollback follow a script."""

    def __init__(self, jobs, client):
        self.jobs = jobs
        self.worker = InlineWorker(jobs, client)
        self.calls: list[str] = []
        jobs.submit(KIND, Submission({}, id="job"))

    def work(self, *attempts, rollback=()):
        """Runs the job. An entry of a script is an error to raise or a function to call. Further attempts succeed."""
        undo = self._action("undo", list(rollback))
        steps = Step("check", self._action("check", [])), Step("copy", self._action("copy", list(attempts)))
        workflow = Workflow(KIND, steps, rollback=lambda run, _reason: undo(run))
        self.worker.work(workflow, "job", *[idle] * 20, outage_max=OUTAGE_MAX)

    def _action(self, name, script):
        def action(run):
            self.calls.append(name)
            assert current_run.get() is run
            assert self.stored.state is not State.RETRYING
            if script:
                entry = script.pop(0)
                if isinstance(entry, Exception):
                    raise entry
                entry(run)

        return action

    @property
    def stored(self):
        return self.jobs.get(KIND, "job")

    @property
    def levels(self):
        return [report.level for report in self.jobs.reports(KIND, "job")]


@pytest.fixture
def job(local_jobs, lockd_client):
    yield Scripted(local_jobs, lockd_client)
    assert current_run.get() is None


@pytest.mark.parametrize(
    ("errors", "reason"),
    [
        ([Failed("no genes")], "no genes"),
        ([Failed()], "no reason was given"),
        ([OSError(errno.EACCES, "denied")], "[Errno 13] denied"),
        ([KeyError("S3cret")], "internal error in the step copy: KeyError in action"),
        ([Signalled("SIGTERM")] * 3, "SIGTERM (tried 3 times)"),
    ],
)
def test_lasting_error_fails_the_job_and_rolls_it_back(job, errors, reason):
    job.work(*errors)
    assert job.calls == ["check", *["copy"] * len(errors), "undo"]
    assert job.stored.state is State.FAILED
    assert job.stored.message.startswith(f"Handover failed: {reason}")
    assert "S3cret" not in job.stored.message
    assert job.levels[-1] is Level.ERROR


def test_transient_errors_repeat_only_their_step_and_warn_once_for_each_reason(job):
    job.work(TryAgain("down"), TryAgain("down"), ConnectionResetError())
    assert job.calls == ["check", *["copy"] * 4]
    assert job.stored.state is State.SUCCEEDED
    assert job.levels == [Level.WARN] * 2
    assert [each.state for each in job.worker.waiting] == [State.RETRYING] * 3


def test_job_fails_when_an_outage_reaches_its_limit(job):
    job.work(*[TryAgain("down")] * 7)
    assert job.stored.message == f"Handover failed: down (tried for {OUTAGE_MAX} s)"


def test_progress_between_two_outages_starts_the_limit_anew(job):
    def poll_until_the_next_outage(run):
        run.pause(10 * OUTAGE_MAX)
        raise TryAgain("down")

    job.work(TryAgain("down"), poll_until_the_next_outage, TryAgain("down"))
    assert job.stored.state is State.SUCCEEDED


def test_error_after_the_loss_of_a_lock_leaves_the_step_to_the_next_worker(job, lockd_server):
    def lose_lock(run):
        lockd_server.partition(job.worker.client)
        lockd_server.advance(60)
        lockd_server.heal(job.worker.client)
        raise KeyError

    job.work(lose_lock)
    job.work()
    assert job.calls == ["check", "copy", "copy"]
    assert job.stored.state is State.SUCCEEDED


@pytest.mark.parametrize("state", [State.FAILED, State.CANCELLED])
@pytest.mark.parametrize("errors", [[TryAgain("down")], [Failed("disk full")]], ids=["outage", "failure"])
def test_interrupted_rollback_is_resumed_and_says_whether_it_failed(job, state, errors):
    end = Failed("no genes") if state is State.FAILED else lambda _run: job.jobs.cancel(KIND, "job")
    job.work(end, rollback=[Stopped()])
    assert job.stored.ended is None
    job.work(rollback=errors)
    has_failed = isinstance(errors[0], Failed)
    assert job.calls == ["check", "copy", *["undo"] * (2 if has_failed else 3)]
    assert job.stored.state is state
    assert ("The rollback failed too: disk full" in job.stored.message) is has_failed
    assert (job.levels[-1] is Level.ERROR) is (has_failed or state is State.FAILED)


def test_job_that_is_deleted_between_two_workers_is_rolled_back_and_removed(job):
    job.work(Stopped())
    job.jobs.delete(KIND, "job")
    job.work()
    assert job.calls == ["check", "copy", "undo"]
    assert job.jobs.list().jobs == ()


def test_rollback_that_keeps_killing_its_workers_is_given_up(job, monkeypatch):
    job.work(Failed("no genes"), rollback=[Stopped()])
    monkeypatch.setattr(crashes, "CRASHES_MAX", 0)
    job.work()
    assert job.stored.state is State.FAILED
    assert "no genes. Then its worker process died" in job.stored.message
    assert "its rollback is incomplete" in job.stored.message


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_unreadable_job_fails_without_running(job, tmp_path, is_cancelled):
    job.work(Stopped())
    if is_cancelled:
        job.jobs.cancel(KIND, "job")
    execute(tmp_path / "jobs.db", "UPDATE lockd_jobs SET memory = '{'")
    job.work()
    assert job.calls == ["check", "copy"]
    assert job.stored.state is State.FAILED
    assert "It was set aside" in job.stored.message


@pytest.mark.parametrize("ending", ["success", "failure", "unrecorded step"])
def test_locks_of_the_steps_are_free_before_the_job_has_ended(job, lockd_server, monkeypatch, ending):
    write = claims.Claim.write
    holders_at_end = []

    def watched_write(claim, values, *arguments, **options):
        if "ended_ms" in values:
            holders_at_end.append(lockd_server.holders("target"))
        return write(claim, values, *arguments, **options)

    def copy(run):
        run.lock(exclusive=["target"])
        if ending == "failure":
            raise Failed("no genes")
        if ending == "unrecorded step":
            monkeypatch.delattr(JobRun, "end_step")

    monkeypatch.setattr(claims.Claim, "write", watched_write)
    job.work(copy)
    assert job.stored.state is (State.SUCCEEDED if ending == "success" else State.FAILED)
    assert holders_at_end == [()]


@pytest.mark.parametrize(
    ("error", "is_retried"),
    [
        (OSError(errno.ENOSPC, "full"), True),
        (OSError(errno.ENOEXEC, "no program"), False),
        (ssl.SSLEOFError(errno.ENOEXEC, "OpenSSL has this code for a closed connection"), True),
        (DBAPIError("", None, Exception(), connection_invalidated=True), True),
        (DBAPIError("", None, Exception()), False),
        (OutcomeUnknown(), True),
        (ClientClosed(), False),
    ],
)
def test_only_errors_that_may_pass_are_retried(error, is_retried):
    assert (is_transient(error) and not is_permanent(error)) is is_retried


@pytest.mark.parametrize(("tries", "longest"), [(1, 1), (2, 2), (5, 16), (10_000, 60)])
def test_delay_between_attempts_doubles_up_to_a_minute(tries, longest):
    assert all(longest / 2 <= backoff_delay(tries) <= longest for _ in range(50))


def test_database_error_is_described_without_its_parameters_or_a_password():
    error = DBAPIError("INSERT", ["S3cret"], Exception("no\nmysql://ada:S3cret@db/x"))
    assert describe_error(error) == "no mysql://ada:***@db/x"
