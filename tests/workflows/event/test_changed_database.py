"""Tests that a job never succeeds on a mixture of two versions of its event's database.

Handovers and events both run on the real engine, with separate job databases. A function stands in for each command.
"""

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lockd.workflows import databases, handover, subprocesses
from lockd.workflows.databases import changes
from lockd.workflows.databases.sqlite import swap as sqlite_swap
from lockd.workflows.databases.sqlite.live import InUse
from lockd.workflows.event import EventJob, Events, State, build_workflow, polling, reading
from lockd.workflows.handover.steps import metadata
from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.steps import Failed
from lockd.workflows.subprocesses import CommandResult
from lockd_client import LockdClient, PermissionDenied, Unavailable
from tests.support.eventually import eventually
from tests.workflows.event.progress import is_now, messages, submit
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.inline import InlineWorker, run_job

pytestmark = pytest.mark.slow


class Site:
    """Hands databases over to one target, and runs the jobs of events about it in the test's thread."""

    def __init__(self, service: Service, events: Events) -> None:
        self.service = service
        self.events = events
        self.target = service.target
        self.runs: list[int] = []
        """The number of genes that each run of the command has found at its start."""
        self.meanwhile: Iterator[Callable[[], object]] = iter(())
        self._numbers = itertools.count(1)

    def hand_over(self, genes: int, name: str = samples.CORE, place: str = "staging", **meta: str) -> None:
        token = f"h{next(self._numbers)}"
        source = samples.sqlite(self.service.folder / token / f"{name}.db", genes=genes, **meta)
        (self.service.folder / place).mkdir(exist_ok=True)
        self.service.submit(source, token, databases.Address.of(f"sqlite:///{self.service.folder}/{place}/{name}.db"))
        run_job(self.service.jobs, self.service.client, handover.build_workflow(self.service.settings), token)

    def command(self, *_arguments: object, **_options: object) -> CommandResult:
        with databases.connected(self.target) as connection:
            self.runs.append(connection.exec_driver_sql("SELECT COUNT(*) FROM gene").scalar_one())
        result = next(self.meanwhile, lambda: None)()
        return result if isinstance(result, CommandResult) else CommandResult(0, "", "")

    def submit(self, type: str = "listed", options: str = "") -> EventJob:
        return submit(self.events, type, database_uri=self.target.uri + options)

    def dump(self, *meanwhile: Callable[[], object], job: EventJob | None = None) -> EventJob:
        """Runs a command's job, and calls one of `meanwhile` during each of its runs."""
        self.meanwhile = iter(meanwhile)
        return self.work(job or self.submit())

    def work(self, job: EventJob, *in_waits: Callable[[], object]) -> EventJob:
        InlineWorker(self.events.jobs, self.service.client).work(build_workflow(self.events), job.task, *in_waits)
        return self.events.get(job.process, job.id)


@pytest.fixture
def site(tmp_path: Path, events: Events, lockd_client: LockdClient, monkeypatch) -> Iterator[Site]:
    """Yields a site whose target has three genes."""
    (tmp_path / "handovers").mkdir()
    site = Site(Service(tmp_path / "handovers", lockd_client), events)
    monkeypatch.setattr(subprocesses, "run", site.command)
    monkeypatch.setattr(polling, "REST_MAX_S", 0)
    with closing(site.service.jobs.database):
        site.hand_over(3)
        yield site


@pytest.mark.parametrize("options", ["", "?mode=ro"])
def test_command_runs_again_if_a_correction_replaces_its_database_meanwhile(site, jobs, options):
    job = site.dump(lambda: site.hand_over(4), job=site.submit(options=options))
    assert job.state is State.COMPLETE
    assert site.runs == [3, 4]
    assert f"list runs again, because handover:h2 has changed {site.target} meanwhile" in messages(jobs, job)


def test_command_that_fails_beside_a_correction_runs_again(site):
    def fail() -> CommandResult:
        site.hand_over(4)
        return CommandResult(1, "", "database is locked")

    assert site.dump(fail).state is State.COMPLETE


def test_command_runs_again_if_a_rollback_restores_its_database_meanwhile(site, monkeypatch):
    def fail(*_arguments: object) -> None:
        raise Failed("no metadata")

    monkeypatch.setattr(metadata, "_load", fail)
    assert site.dump(lambda: site.hand_over(4)).state is State.COMPLETE
    assert site.runs == [3, 3]
    assert [each.key == changes.UNKNOWN for each in changes.changes_of(site.events.lockd, site.target)] == [1, 0, 0]


def test_command_runs_once_if_a_handover_fails_before_its_swap(site, monkeypatch):
    def copy_and_fail(*arguments, copy=databases.copy, **options) -> None:
        copy(*arguments, **options)
        raise Failed("no room")

    monkeypatch.setattr(databases, "copy", copy_and_fail)
    assert site.dump(lambda: site.hand_over(4)).state is State.COMPLETE
    assert site.runs == [3]


def test_command_runs_once_if_it_locks_its_database_and_hands_it_over_to_another_place(site, lockd_client):
    def lock_and_publish() -> None:
        with lockd_client.lock(site.target.resource, wait=0):
            pass
        site.hand_over(3, place="live")

    assert site.dump(lock_and_publish).state is State.COMPLETE
    assert site.runs == [3]


def test_command_that_hands_over_its_own_database_succeeds_in_its_second_run(site):
    assert site.dump(*[lambda: site.hand_over(4)] * 9).state is State.COMPLETE
    assert site.runs == [3, 4]


def test_first_run_is_repeated_even_for_the_same_content_since_the_target_may_have_been_edited(site):
    site.dump(lambda: site.hand_over(3))
    assert site.runs == [3, 3]


def test_content_of_a_swap_that_has_failed_is_not_taken_for_the_databases(site, monkeypatch):
    def fail_to_swap() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(sqlite_swap, "replace", lambda *_: 1 / 0)
            site.hand_over(4)

    site.dump(fail_to_swap, lambda: site.hand_over(4))
    assert site.runs == [3, 3, 4]


def test_two_changes_to_unknown_content_are_not_taken_for_the_same(site, lockd_client):
    def roll_back(name: str) -> None:
        with lockd_client.run_lock(changes._prefix_of(site.target) + name, changes.UNKNOWN, keep=changes.KEEP_S):
            pass

    site.dump(lambda: roll_back("a"), lambda: roll_back("b"))
    assert site.runs == [3, 3, 3]


def test_change_that_outlasts_its_jobs_locks_is_not_recorded_as_a_success(lockd_client):
    locks = JobLocks(lockd_client, "handover:h1", lambda: None)
    with pytest.raises(LocksLost), locks.recording("change", "content", changes.KEEP_S):
        locks.close()
    assert not lockd_client.run_record("change", "content").succeeded


def test_job_fails_if_every_run_meets_a_correction_and_succeeds_in_a_retry(site, monkeypatch):
    monkeypatch.setattr(reading, "RUNS_MAX", 2)
    job = site.dump(lambda: site.hand_over(4), lambda: site.hand_over(5))
    assert job.state is State.FAILED
    assert "was changed during each of 2 runs, last by handover:h3" in job.message
    assert "VACUUM the file" in job.message
    site.events.retry(job.process, job.id)
    assert site.dump(lambda: site.hand_over(6), job=job).state is State.COMPLETE
    assert site.runs == [3, 4, 5, 6]


def test_job_fails_if_a_new_assembly_drops_its_database_meanwhile(site):
    job = site.dump(lambda: site.hand_over(4, samples.CORE[:-1] + "9"))
    assert job.state is State.FAILED
    assert f"handover:h2 has dropped {site.target} meanwhile" in job.message


def test_job_succeeds_if_its_database_is_superseded_but_kept_because_it_is_in_use(site, monkeypatch):
    def keep(*_arguments: object) -> None:
        raise InUse

    monkeypatch.setattr(sqlite_swap, "drop", keep)
    assert site.dump(lambda: site.hand_over(4, samples.CORE[:-1] + "9")).state is State.COMPLETE


def test_command_waits_for_a_swap_that_is_in_progress(site, serve, monkeypatch):
    submitted = []

    def swap_late(*arguments, replace=sqlite_swap.replace) -> None:
        submitted.append(site.submit())
        assert is_now(site.events, submitted[0], State.WAITING).waits_for == ("handover:h2",)
        replace(*arguments)

    monkeypatch.setattr(sqlite_swap, "replace", swap_late)
    serve(site.events)
    site.hand_over(4)
    is_now(site.events, submitted[0], State.COMPLETE)
    assert site.runs == [4]
    eventually(lambda: not list(site.events.lockd.list()))


def test_token_that_may_not_read_the_changes_fails_the_job_before_its_command_runs(site, monkeypatch):
    def refuse(*_arguments: object) -> None:
        raise PermissionDenied

    monkeypatch.setattr(changes, "changes_of", refuse)
    assert site.dump().message.endswith("Add the prefix job: to it")
    assert site.runs == []


def test_command_that_ends_while_lockd_is_briefly_down_is_not_repeated(site, monkeypatch):
    changes_of = changes.changes_of
    site.meanwhile = iter([lambda: monkeypatch.setattr(changes, "changes_of", Mock(side_effect=Unavailable))])
    job = site.work(site.submit(), lambda: monkeypatch.setattr(changes, "changes_of", changes_of))
    assert job.state is State.COMPLETE
    assert site.runs == [3]


def test_command_that_reaches_its_time_limit_beside_a_correction_is_not_repeated(site):
    def hang() -> CommandResult:
        site.hand_over(4)
        return CommandResult(-15, "", "", has_timed_out=True)

    assert site.dump(hang).state is State.FAILED
    assert site.runs == [3]


def test_ehive_job_is_replaced_with_a_new_one_after_a_correction(site, hive):
    def finish(id: int) -> None:
        hive.execute("INSERT INTO result VALUES (:id, :output)", id=id, output=f'{{"run": {id}}}')
        hive.set(id, "DONE")

    job = site.work(site.submit("assembled"), lambda: site.hand_over(4), lambda: finish(1))
    assert not job.state.is_final
    assert hive.jobs() == {2: "READY"}
    assert site.events.foreign_jobs("dump_dna") == ()
    job = site.work(job, lambda: finish(2))
    assert (job.id, job.state, job.output) == ("1", State.COMPLETE, {"run": 2})


def test_cancellation_removes_the_ehive_job_of_a_repetition(site, hive):
    job = site.work(site.submit("assembled"), lambda: site.hand_over(4), lambda: hive.set(1, "DONE"))
    site.events.cancel(job.process, job.id)
    assert hive.jobs() == {}


def test_correction_is_noticed_if_it_came_while_the_event_service_was_down(site, hive):
    job = site.work(site.submit("assembled"))
    site.hand_over(4)
    hive.set(1, "DONE")
    site.work(job)
    assert hive.jobs() == {2: "READY"}


@pytest.mark.parametrize("cause", ["correction", "age", None])
def test_retry_does_not_mix_finished_ehive_jobs_with_those_of_another_version(site, hive, monkeypatch, cause):
    job = site.work(site.submit("assembled"), lambda: hive.set(1, "FAILED"), lambda: None)
    assert job.state is State.FAILED
    if cause == "correction":
        site.hand_over(4)
    elif cause == "age":
        monkeypatch.setattr(reading, "time", SimpleNamespace(time=lambda: time.time() + changes.KEEP_S + 1))
    site.events.retry(job.process, job.id)
    site.work(job, lambda: hive.set(1, "DONE"))
    assert hive.jobs() == ({2: "READY"} if cause else {1: "DONE"})
