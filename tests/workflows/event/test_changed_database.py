"""Tests that a job never succeeds on a mixture of two versions of its event's database, or on withdrawn content.

Handovers and events both run on the real engine, with separate job databases. A function stands in for each command.
"""

import itertools
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from contextvars import Context, copy_context
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from lockd.workflows import databases, handover, subprocesses
from lockd.workflows.databases import changes, stalls
from lockd.workflows.databases.mysql import exclusive
from lockd.workflows.databases.sqlite import live
from lockd.workflows.databases.sqlite import swap as sqlite_swap
from lockd.workflows.databases.sqlite.live import InUse
from lockd.workflows.databases.waits import Wait
from lockd.workflows.event import EventJob, Events, State, build_workflow, polling, reading
from lockd.workflows.handover.steps import metadata
from lockd.workflows.jobs import WrongState, claims
from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.serving.event_messages import job_message
from lockd.workflows.steps import Failed, Stopped, TryAgain, current_run
from lockd.workflows.subprocesses import CommandResult
from lockd_client import LockdClient, PermissionDenied, Unavailable
from lockd_client.proto import event_pb2 as pb
from tests.support.eventually import eventually
from tests.workflows.event.progress import define, is_now, messages, submit
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.inline import InlineWorker, idle, run_job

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
        self.pause: Callable[[float], object] = lambda _seconds: None
        """The function with which the running command's job sleeps."""
        self._numbers = itertools.count(1)

    def hand_over(self, genes: int, name: str = samples.CORE, place: str = "staging", **meta: str) -> None:
        """Runs a handover, whose ID is the next of h1, h2, …"""
        token = f"h{next(self._numbers)}"
        source = samples.sqlite(self.service.folder / token / f"{name}.db", genes=genes, **meta)
        (self.service.folder / place).mkdir(exist_ok=True)
        self.service.submit(source, token, databases.Address.of(f"sqlite:///{self.service.folder}/{place}/{name}.db"))
        self.resume(token)

    def resume(self, token: str) -> None:
        run_job(self.service.jobs, self.service.client, handover.build_workflow(self.service.settings), token)

    def command(self, _command, _input, _environment, pause, *_arguments: object, **_options: object) -> CommandResult:
        with databases.connected(self.target) as connection:
            self.runs.append(connection.exec_driver_sql("SELECT COUNT(*) FROM gene").scalar_one())
        self.pause = pause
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
        return self.now(job)

    def now(self, job: EventJob) -> EventJob:
        return self.events.get(job.process, job.id)

    def retry(self, job: EventJob) -> EventJob:
        return self.events.retry(job.process, job.id)


@pytest.fixture
def site(tmp_path: Path, events: Events, lockd_client: LockdClient, monkeypatch) -> Iterator[Site]:
    """Yields a site whose target has three genes."""
    (tmp_path / "handovers").mkdir()
    site = Site(Service(tmp_path / "handovers", lockd_client), events)
    monkeypatch.setattr(subprocesses, "run", site.command)
    monkeypatch.setattr(polling, "REST_MAX_S", 0)
    monkeypatch.setattr(reading, "WATCH_INTERVAL_S", 0)
    with closing(site.service.jobs.database):
        site.hand_over(3)
        yield site


def raising(error: BaseException) -> Callable[..., None]:
    return Mock(side_effect=error)


def kind_of(job: EventJob) -> str | None:
    return job.correction and job.correction["kind"]


def context_of_job(locks: JobLocks) -> Context:
    """Returns a context in which changes to databases are recorded as those of the job with these locks."""
    run: Any = SimpleNamespace(
        spec={}, lockd=None, recording=locks.recording, lease_remaining=lambda: 600, is_halted=bool
    )
    context = copy_context()
    context.run(current_run.set, run)
    return context


# ---- commands


@pytest.mark.parametrize("options", ["", "?mode=ro"])
def test_correction_fails_the_job_without_a_second_run_or_follow_ups_and_a_retry_succeeds(site, options):
    job = site.dump(lambda: site.hand_over(4), job=site.submit("first", options))
    assert job.state is State.FAILED
    assert f"handover:h2 replaced {site.target} after lead had started, so its output may be incomplete" in job.message
    assert f"`lockd event retry lead {job.id}`" in job.message
    assert '"ignore_corrections": true' in job.message
    assert "only under one hold of that database's lock" in job.message
    assert job.output["exit_status"] == 0
    assert site.runs == [3]
    assert site.events.jobs.list(kind="event", labels={"process": "list"}).jobs == ()
    assert site.retry(job).correction is None
    assert site.dump(job=job).state is State.COMPLETE
    assert site.runs == [3, 4]


def test_job_remembers_every_handover_that_has_overlapped_any_of_its_runs(site):
    untouched = site.dump()
    job = site.dump(lambda: [site.hand_over(genes) for genes in (4, 5)])
    assert job.overlapped_by == ("h2", "h3")
    site.hand_over(6)
    site.dump(lambda: site.hand_over(7), job=site.retry(job))
    job = site.dump(job=site.retry(job))
    assert job.state is State.COMPLETE
    assert job.overlapped_by == ("h2", "h3", "h5")
    assert untouched.overlapped_by == ()
    assert [each.id for each in site.events.jobs.list(kind="event", labels={"overlapped": "yes"}).jobs] == [job.task]


def test_running_job_reports_a_correction_once_and_links_to_its_handover(site, jobs, monkeypatch):
    submit_to = site.service.jobs.submit

    def submit_with_console(kind, submission):
        submission.spec["console"] = "https://handovers.example.org/ui/"
        return submit_to(kind, submission)

    def correct() -> None:
        site.hand_over(4)
        site.pause(0)
        site.pause(0)
        seen.append(job_message(site.now(job)))

    monkeypatch.setattr(site.service.jobs, "submit", submit_with_console)
    job = site.submit()
    seen: list[pb.Job] = []
    site.dump(correct, job=job)
    url = "https://handovers.example.org/ui/handover?token=h2"
    assert seen[0].state == pb.RUNNING
    assert seen[0].correction == pb.Correction(kind="REPLACED", handover="h2", url=url)
    assert seen[0].message.endswith("The job will fail when list ends")
    assert messages(jobs, job).count(seen[0].message) == 1


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (CommandResult(1, "", "database is locked"), "database is locked"),
        (CommandResult(-15, "", "", has_timed_out=True), "time limit"),
    ],
)
def test_command_that_fails_beside_a_correction_gives_both_reasons(site, result, words):
    job = site.dump(lambda: site.hand_over(4) or result)
    assert words in job.message
    assert "Also, handover:h2 replaced" in job.message
    assert site.runs == [3]


def test_job_that_is_cancelled_after_a_correction_says_that_its_output_may_be_mixed(site):
    def correct_and_cancel() -> None:
        site.hand_over(4)
        site.events.cancel(job.process, job.id)

    job = site.submit()
    job = site.dump(correct_and_cancel, job=job)
    assert job.state is State.CANCELLED
    assert job.message.endswith("after list had started, so its output may be incomplete or mix two versions.")
    assert kind_of(job) == "REPLACED"


def test_job_that_is_cancelled_without_a_correction_has_no_warning(site):
    job = site.submit()
    assert site.dump(lambda: site.events.cancel(job.process, job.id), job=job).message == "Event cancelled."


def test_command_that_was_cut_off_starts_again_if_no_handover_came(site):
    job = site.dump(raising(Stopped()))
    assert site.dump(job=job).state is State.COMPLETE
    assert site.runs == [3, 3]


@pytest.mark.parametrize("genes", [3, 4])
def test_command_that_was_cut_off_before_a_correction_says_why_it_does_not_run_again(site, genes):
    job = site.dump(raising(Stopped()))
    site.hand_over(genes)
    job = site.dump(job=job)
    assert job.state is State.FAILED
    assert "list was cut off, and was not run again, because handover:h2 replaced" in job.message
    assert site.runs == [3]


@pytest.mark.parametrize(("status", "place"), [(0, "staging"), (1, "staging"), (0, "live")])
def test_failed_job_advises_a_retry_until_a_newer_one_has_succeeded_on_its_database(site, status, place):
    job = site.dump(lambda: site.hand_over(4))
    newer = submit(site.events, "listed", database_uri=site.target.uri.replace("staging", place))
    site.dump(lambda: CommandResult(status, "", ""), job=newer)
    is_rebuilt = (status, place) == (0, "staging")
    assert ("lockd event retry" not in site.now(job).message) is is_rebuilt
    assert (f"The newer job {newer.id} has since succeeded" in site.now(job).message) is is_rebuilt


def test_job_whose_retry_has_overwritten_a_newer_ones_output_advises_another_retry(site):
    job = site.dump(lambda: site.hand_over(4))
    site.dump(job=submit(site.events, "listed", database_uri=site.target.uri))
    job = site.dump(lambda: site.hand_over(5), job=site.events.retry(job.process, job.id, out_of_order=True))
    assert job.state is State.FAILED
    assert "lockd event retry" in site.now(job).message


@pytest.mark.parametrize("repetitions", [0, 1, 4])
def test_command_that_0_20_has_left_in_any_of_its_five_runs_ends_with_one_more(site, jobs, repetitions):
    (change,) = changes.changes_of(site.events.lockd, site.target)
    version = {"change": change.name, "since": time.time()}
    job = site.submit()
    jobs.annotate("event", job.task, version=version, repetitions=repetitions, starts=repetitions + 1, under_way=True)
    assert site.dump(job=job).state is State.COMPLETE
    assert site.runs == [3]


def test_command_that_a_lost_lock_cuts_off_is_reported_as_interrupted(site, jobs):
    job = site.dump(raising(LocksLost()))
    assert messages(jobs, job)[-1].startswith(f"Interrupted, because {claims.LOCKS_LOST}")


def test_process_that_ignores_corrections_can_hand_over_its_own_database(site):
    define(site.events, "list", ignores_corrections=True)
    job = site.dump(lambda: site.hand_over(4) or site.pause(0))
    assert (job.state, job.correction) == (State.COMPLETE, None)
    assert site.runs == [3]


def test_command_may_lock_its_database_and_hand_it_over_to_another_place(site, lockd_client):
    def lock_and_publish() -> None:
        with lockd_client.lock(site.target.resource, wait=0):
            pass
        site.hand_over(4, place="live")

    assert site.dump(lock_and_publish).state is State.COMPLETE


def test_stalled_handover_names_the_process_that_is_running_on_its_target(site, lockd_client):
    def explain() -> str:
        wait = Wait(site.target, is_in_use=True)
        return stalls._blame_events(wait, lambda database: changes.reading_processes(lockd_client, database))

    seen = []
    site.dump(lambda: seen.append(explain()))
    assert "probably by list, which an event is running" in seen[0]
    assert explain() == ""


# ---- which handovers count


def test_job_fails_if_the_same_content_is_handed_over_again(site):
    job = site.dump(lambda: site.hand_over(3))
    assert (job.state, kind_of(job)) == (State.FAILED, "REPLACED")


def test_job_fails_if_a_handover_repairs_a_target_that_was_edited_by_hand(site):
    samples.execute(Path(site.target.path), "DELETE FROM gene WHERE gene_id = 1")
    job = site.dump(lambda: site.hand_over(3))
    assert site.runs == [2]
    assert (job.state, kind_of(job)) == (State.FAILED, "REPLACED")


@pytest.mark.parametrize("genes", [3, 4])
def test_rollback_fails_the_job_whatever_the_withdrawn_content(site, monkeypatch, genes):
    monkeypatch.setattr(metadata, "_load", raising(Failed("no metadata")))
    job = site.dump(lambda: site.hand_over(genes))
    assert (job.state, kind_of(job)) == (State.FAILED, "ROLLED_BACK")
    assert changes.unsettled_by(site.events.lockd, site.target) == ""


def test_job_succeeds_if_a_handover_fails_while_it_waits_for_its_swap(site, monkeypatch):
    monkeypatch.setattr(live, "overwrite", raising(Failed("no room")))
    assert site.dump(lambda: site.hand_over(4)).state is State.COMPLETE
    assert changes.unsettled_by(site.events.lockd, site.target) == ""


@pytest.mark.parametrize(("error", "kind"), [(Stopped(), None), (Failed("disk I/O error"), "UNKNOWN")])
def test_swap_that_ends_just_before_its_commit_counts_only_if_its_outcome_is_unknown(site, monkeypatch, error, kind):
    def overwrite(target, _content, check, before_commit, **_options) -> None:
        before_commit(live.schema_version(target, check))
        raise error

    def correct() -> None:
        site.hand_over(4)
        eventually(lambda: not any(each.is_running for each in changes.changes_of(site.events.lockd, site.target)))

    monkeypatch.setattr(live, "overwrite", overwrite)
    job = site.dump(correct)
    assert kind_of(job) == kind
    assert job.state is (State.FAILED if kind else State.COMPLETE)


@pytest.mark.parametrize("has_happened", [True, False])
def test_job_awaits_the_outcome_of_a_swap_that_is_running_when_its_command_ends(site, lockd_client, has_happened):
    locks = JobLocks(lockd_client, "handover:h2", lambda: None)
    with closing(locks), ExitStack() as swap:
        withdraw = Mock()

        def begin() -> None:
            name = f"{changes._stem(site.target)}/swap"
            withdraw.side_effect = swap.enter_context(locks.recording(name, "other", changes.KEEP_S))

        def end() -> None:
            if not has_happened:
                withdraw()
            swap.close()
            eventually(lambda: not any(each.is_running for each in changes.changes_of(lockd_client, site.target)))

        site.meanwhile = iter([begin])
        job = site.work(site.submit(), end)
    assert job.state is (State.FAILED if has_happened else State.COMPLETE)


@pytest.mark.parametrize(
    ("change", "action"),
    [(partial(databases.replace, token="h1"), changes.SWAPPED), (databases.drop, changes.DROPPED)],
)
def test_statement_that_gives_up_waiting_for_a_reader_leaves_no_record(
    mariadb, new_name, lockd_client, monkeypatch, change, action
):
    source, target = (samples.make(mariadb.with_name(new_name()), genes) for genes in (4, 3))
    databases.copy(source, target, "h1")
    monkeypatch.setattr(exclusive, "TABLE_WAIT_S", 1)
    monkeypatch.setattr(exclusive, "IN_USE_S", 1)
    with closing(JobLocks(lockd_client, "handover:h1", lambda: None)) as locks:
        context = context_of_job(locks)
        with databases.connected(target) as reader:
            reader.exec_driver_sql("SELECT * FROM gene")
            with pytest.raises(TryAgain, match="others are using it"):
                context.run(change, target)
        eventually(lambda: not changes.changes_of(lockd_client, target))
        context.run(change, target)
    assert [each.action for each in changes.changes_of(lockd_client, target)] == [action]


def test_swap_and_its_rollback_on_a_server_are_recorded(mariadb, new_name, lockd_client):
    source, target = (samples.make(mariadb.with_name(new_name()), genes) for genes in (4, 3))
    databases.copy(source, target, "h1")
    with closing(JobLocks(lockd_client, "handover:h1", lambda: None)) as locks:
        context = context_of_job(locks)
        context.run(databases.replace, target, token="h1")
        context.run(databases.restore, target, "h1")
    found = [(each.action, each.is_certain) for each in changes.changes_of(lockd_client, target)]
    assert found == [(changes.SWAPPED, True), (changes.RESTORED, True)]


def test_change_that_outlasts_its_jobs_locks_is_not_recorded_as_a_success(lockd_client):
    locks = JobLocks(lockd_client, "handover:h1", lambda: None)
    with pytest.raises(LocksLost), locks.recording("change", "content", changes.KEEP_S):
        locks.close()
    assert not lockd_client.run_record("change", "content").succeeded


def test_job_fails_if_a_new_assembly_drops_its_database_and_cannot_be_retried(site):
    job = site.dump(lambda: site.hand_over(4, samples.CORE[:-1] + "9"))
    assert (job.state, kind_of(job)) == (State.FAILED, "DROPPED")
    assert "lockd event retry" not in job.message
    assert "ignore_corrections" not in job.message
    assert site.events.retry_obstacle(job.task).startswith(f"handover:h2 has dropped {site.target}")
    with pytest.raises(WrongState, match="handover:h2 has dropped"):
        site.retry(job)
    define(site.events, "list", ignores_corrections=True)
    assert site.retry(job).state is State.SUBMITTED


def test_job_succeeds_if_its_database_is_superseded_but_kept_because_it_is_in_use(site, monkeypatch):
    monkeypatch.setattr(live, "delete", raising(InUse()))
    assert site.dump(lambda: site.hand_over(4, samples.CORE[:-1] + "9")).state is State.COMPLETE
    assert changes.unsettled_by(site.events.lockd, site.target) == ""


# ---- the start of a job


@pytest.mark.parametrize(("is_kept", "genes"), [(True, 4), (False, 3)])
def test_command_starts_only_once_a_swap_is_final_or_rolled_back(site, serve, monkeypatch, is_kept, genes):
    submitted = []

    def load_late(*arguments, load=metadata._load):
        submitted.append(site.submit())
        assert is_now(site.events, submitted[0], State.WAITING).waits_for == ("handover:h2",)
        if not is_kept:
            raise Failed("no metadata")
        return load(*arguments)

    monkeypatch.setattr(metadata, "_load", load_late)
    serve(site.events)
    site.hand_over(4)
    is_now(site.events, submitted[0], State.COMPLETE)
    assert site.runs == [genes]
    eventually(lambda: not list(site.events.lockd.list()))


def interrupt_after_swap(site: Site) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(metadata, "_load", raising(Stopped()))
        site.hand_over(4)


def test_command_waits_for_a_handover_that_was_interrupted_after_its_swap(site):
    interrupt_after_swap(site)
    job = site.work(site.submit(), idle)
    assert site.runs == []
    assert site.work(job, lambda: site.resume("h2")).state is State.COMPLETE
    assert site.runs == [4]


def test_command_waits_for_a_blocked_swap_only_while_a_worker_runs_the_handover(site, monkeypatch):
    def stop_while_blocked(*_arguments: object, **_options: object) -> None:
        site.work(job)
        raise Stopped

    job = site.submit()
    monkeypatch.setattr(live, "overwrite", stop_while_blocked)
    site.hand_over(4)
    assert site.service.job("h2").state == "QUEUED"
    assert messages(site.events.jobs, job)[-1] == f"Waiting for handover:h2 to finish changing {site.target}"
    assert site.work(job).state is State.COMPLETE
    assert site.runs == [3]


def test_command_waits_for_a_drop_that_is_blocked(site, monkeypatch):
    def stay_blocked(*_arguments: object, **_options: object) -> None:
        site.work(job)
        raise InUse

    job = site.submit()
    monkeypatch.setattr(live, "delete", stay_blocked)
    site.hand_over(4, samples.CORE[:-1] + "9")
    assert messages(site.events.jobs, job)[-1] == f"Waiting for handover:h2 to finish changing {site.target}"
    assert site.work(job).state is State.COMPLETE
    assert site.runs == [3]


def test_job_succeeds_if_a_whole_handover_passes_while_it_looks_for_final_content(site, monkeypatch):
    def hand_over_first(*arguments, unsettled_by=changes.unsettled_by):
        monkeypatch.setattr(changes, "unsettled_by", unsettled_by)
        site.hand_over(4)
        return unsettled_by(*arguments)

    monkeypatch.setattr(changes, "unsettled_by", hand_over_first)
    assert site.dump().state is State.COMPLETE
    assert site.runs == [4]


def test_job_fails_without_a_run_if_nobody_goes_on_with_such_a_handover(site, lockd_client, monkeypatch):
    interrupt_after_swap(site)
    monkeypatch.setattr(reading, "ABANDONED_AFTER_S", 0)
    job = site.dump()
    assert job.state is State.FAILED
    assert site.runs == []
    assert lockd_client.forget_run(*shlex.split(job.message.split("`")[1])[3:])
    assert site.dump(job=site.retry(job)).state is State.COMPLETE


def test_handover_that_fails_before_its_copy_leaves_anothers_swap_unsettled(site, monkeypatch):
    interrupt_after_swap(site)
    monkeypatch.setattr(databases, "copy", raising(Failed("no room")))
    site.hand_over(5)
    assert changes.unsettled_by(site.events.lockd, site.target) == "h2"


def test_handover_waits_out_an_outage_of_lockd_instead_of_repeating_its_final_copy(site, monkeypatch):
    def finalize_and_lose_lockd(*arguments, finalize=sqlite_swap.finalize) -> None:
        finalize(*arguments)
        monkeypatch.setattr(changes, "unsettled_by", Mock(side_effect=[Unavailable, "h2"]))

    monkeypatch.setattr(sqlite_swap, "finalize", finalize_and_lose_lockd)
    monkeypatch.setattr(changes, "OUTAGE_PAUSE_S", 0)
    site.hand_over(4)
    assert site.service.jobs.get("handover", "h2").state == "SUCCEEDED"
    assert site.events.lockd.run_record(*changes.unsettled_record(site.target)) is None


def test_token_that_may_not_read_the_changes_fails_the_job_before_its_command_runs(site, monkeypatch):
    monkeypatch.setattr(changes, "changes_of", raising(PermissionDenied()))
    assert site.dump().message.endswith("Add the prefix job: to it")
    assert site.runs == []


def test_command_that_ends_while_lockd_is_briefly_down_is_not_repeated(site, monkeypatch):
    changes_of = changes.changes_of

    def lose_lockd() -> None:
        monkeypatch.setattr(changes, "changes_of", raising(Unavailable()))
        site.pause(0)

    site.meanwhile = iter([lose_lockd])
    job = site.work(site.submit(), lambda: monkeypatch.setattr(changes, "changes_of", changes_of))
    assert job.state is State.COMPLETE
    assert site.runs == [3]


# ---- eHive


def finish(hive, id: int) -> None:
    hive.execute("INSERT INTO result VALUES (:id, :output)", id=id, output=f'{{"run": {id}}}')
    hive.set(id, "DONE")


def fail_by_correction(site: Site, hive) -> EventJob:
    job = site.work(site.submit("assembled"), lambda: hive.set(1, "RUN"), lambda: site.hand_over(4), idle)
    assert (job.state, kind_of(job)) == (State.SUBMITTED, "REPLACED")  # Its worker has stopped.
    finish(hive, 1)
    return site.work(job)


def test_ehive_job_fails_once_after_a_correction_and_its_retry_is_a_new_job(site, hive):
    job = fail_by_correction(site, hive)
    assert job.state is State.FAILED
    assert "`lockd event retry dump_dna 1`" in job.message
    assert hive.jobs() == {1: "DONE"}
    site.work(site.retry(job))
    assert hive.jobs() == {2: "READY"}
    assert site.events.foreign_jobs("dump_dna") == ()
    job = site.work(job, lambda: finish(hive, 2))
    assert (job.id, job.state, job.output) == ("1", State.COMPLETE, {"run": 2})


def test_running_ehive_job_keeps_the_correction_in_its_message(site, hive):
    def progress() -> None:
        hive.execute("INSERT INTO job_progress (job_id, message) VALUES (1, 'half done')")

    job, seen = site.submit("assembled"), []
    site.work(job, lambda: hive.set(1, "RUN"), lambda: site.hand_over(4), progress, lambda: seen.append(site.now(job)))
    assert seen[0].message.endswith("The job will fail when dump_dna ends. half done")


def test_correction_does_not_count_while_ehive_has_not_claimed_the_job(site, hive):
    job = site.work(site.submit("assembled"), lambda: site.hand_over(4), lambda: finish(hive, 1))
    assert (job.state, job.output) == (State.COMPLETE, {"run": 1})


def test_correction_is_noticed_if_it_came_while_the_event_service_was_down(site, hive):
    job = site.work(site.submit("assembled"))
    site.hand_over(4)
    hive.set(1, "DONE")
    assert site.work(job).state is State.FAILED


def test_retry_is_a_new_run_even_if_the_records_of_the_correction_are_gone(site, hive, monkeypatch):
    job = fail_by_correction(site, hive)
    monkeypatch.setattr(changes, "changes_of", lambda *_: [])
    site.work(site.retry(job))
    assert hive.jobs() == {2: "READY"}


def test_cancellation_removes_the_ehive_job_of_a_new_run(site, hive):
    job = site.work(site.retry(fail_by_correction(site, hive)))
    site.events.cancel(job.process, job.id)
    assert hive.jobs() == {}
    assert site.work(job).message == "Event cancelled."


@pytest.mark.parametrize("cause", ["correction", "age", "same content", None])
def test_retry_builds_on_finished_ehive_jobs_only_if_no_handover_came_since(site, hive, monkeypatch, cause):
    def fail_in_fan() -> None:
        hive.set(1, "DONE")
        hive.fan_out(1, ["DONE", "FAILED"])

    job = site.work(site.submit("assembled"), fail_in_fan, idle)
    assert job.state is State.FAILED
    if cause == "age":
        later = SimpleNamespace(time=lambda: time.time() + changes.KEEP_S + 1, monotonic=time.monotonic)
        monkeypatch.setattr(reading, "time", later)
    elif cause:
        site.hand_over(4 if cause == "correction" else 3)
    site.work(site.retry(job))
    if cause:
        assert hive.jobs() == {2: "DONE", 3: "DONE", 4: "DONE", 5: "READY"}
    else:
        assert hive.jobs() == {1: "DONE", 2: "SEMAPHORED", 3: "DONE", 4: "READY"}


def test_new_run_waits_for_an_ehive_job_of_the_former_run_that_has_just_been_claimed(site, hive):
    job = site.retry(fail_by_correction(site, hive))
    part = hive.job("part", "RUN", led_by=1)
    site.work(job, idle)
    assert hive.jobs() == {1: "DONE", part: "RUN"}
    site.work(job, lambda: hive.set(part, "FAILED"))
    assert hive.jobs() == {part: "DONE", 3: "READY"}
