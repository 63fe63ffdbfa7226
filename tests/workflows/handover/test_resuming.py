"""Tests that a resumed handover takes its locks again, and notices whatever has changed in the meantime."""

import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address, metadata
from lockd.workflows.databases.identity import identity_of
from lockd.workflows.handover import order, resume, workflow
from lockd.workflows.handover.locking import IDENTITY_PREFIX
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.steps import copy, datachecks
from lockd.workflows.jobs import State, WrongState
from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.steps import Failed
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE, genes
from tests.workflows.handover.stepwise import restart, retry, work

OLD = "homo_sapiens_core_100_36"


@pytest.fixture
def old(service):
    """Returns an earlier assembly that was handed over to the staging folder."""
    old = samples.sqlite(service.folder / "staging" / f"{OLD}.db")
    metadata.load(service.settings.metadata_store, old, token="old", release=100)
    return old


@pytest.fixture
def source(service):
    """Submits the handover `job`, and returns its source, which has three genes."""
    source = service.source(3)
    service.submit(source, "job")
    return source


@pytest.fixture
def held(service):
    """Returns a function that maps the locks on databases and on their identities to their modes."""
    ignored = ("job:handover:job", order.assemblies_lock(service.target))
    return lambda: {each.name: each.mode.name for each in service.client.list() if each.name not in ignored}


def locks(database, mode):
    return dict.fromkeys([database.resource, IDENTITY_PREFIX + identity_of(database)], mode)


def observe(monkeypatch, module, name, look):
    """Returns a list that gets the result of `look` before each call of a function."""
    seen = []
    function = getattr(module, name)

    def call(*arguments, **options):
        seen.append(look())
        return function(*arguments, **options)

    monkeypatch.setattr(module, name, call)
    return seen


@pytest.mark.slow
def test_each_step_takes_its_own_locks_after_a_restart(service, web, source, held, monkeypatch):
    checking = observe(monkeypatch, datachecks, "run_checks", held)
    swapping = observe(monkeypatch, databases, "replace", held)
    recording = observe(monkeypatch, metadata, "load", held)
    for step in ("copy", "metadata", "dispatch", "superseded"):
        work(service, "job", step, restart)
    reading = locks(source, "SHARED")
    assert checking == [reading]
    assert swapping == [reading | locks(target, "EXCLUSIVE") for target in (service.target, web)]
    assert recording == [{source.resource: "SHARED"} | locks(service.target, "EXCLUSIVE")]


@pytest.mark.slow
def test_rollback_after_a_restart_locks_its_target(service, source, held, monkeypatch):
    work(service, "job", "swapped", restart)
    service.jobs.cancel("handover", "job")
    restoring = observe(monkeypatch, databases, "restore", held)
    work(service, "job")
    assert restoring == [locks(service.target, "EXCLUSIVE")]
    assert not databases.exists(service.target)
    assert f"{service.target} was restored to its former content" in service.messages("job")


@pytest.mark.slow
@pytest.mark.parametrize("step", ["copy", "dispatch"])
def test_target_that_has_become_a_services_state_is_not_replaced(service, web, source, step):
    work(service, "job", step, restart)
    target = service.target if step == "copy" else web
    samples.execute(Path(target.path), "CREATE TABLE lockd_jobs (id)")
    assert "holds the state of a lockd service" in work(service, "job").message
    assert "lockd_jobs" in databases.tables(target)


@pytest.mark.slow
def test_source_that_changes_during_its_dispatch_is_not_dispatched(service, web, source, monkeypatch):
    work(service, "job", "dispatch", restart)
    observe(monkeypatch, databases, "copy", partial(samples.sqlite, Path(source.path), genes=9))
    assert "has changed before its copy" in work(service, "job").message
    assert genes(web) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "change", ["INSERT INTO meta VALUES (9, 'assembly.default', 'other')", "CREATE TABLE lockd_jobs (id)"]
)
def test_superseded_database_that_has_been_reused_is_kept(service, old, source, change):
    assert work(service, "job", "superseded", partial(samples.execute, Path(old.path), change)).state is State.SUCCEEDED
    assert databases.exists(old)


@pytest.mark.slow
@pytest.mark.parametrize("is_gone", [False, True], ids=["half replaced", "dropped by hand"])
def test_superseded_database_leaves_no_lock_backup_or_record(service, old, source, held, is_gone):
    if is_gone:
        databases.drop(old)
    else:
        databases.copy(source, old, "abandoned")
        databases.replace(old, "abandoned")
    holders: list[str] = []
    assert work(service, "job", "events", lambda: holders.extend(held())).state is State.SUCCEEDED
    assert holders == []
    assert list((service.folder / "staging").iterdir()) == [Path(service.target.path)]
    assert metadata.superseded(service.settings.metadata_store, service.target) == []
    assert any(message.startswith("Dropped") for message in service.messages("job")) is not is_gone


@pytest.mark.slow
def test_retry_drops_only_the_databases_within_the_prefixes_of_its_caller(service, old, source):
    covered = samples.sqlite(service.folder / "staging" / "homo_sapiens_core_100_9.db")
    metadata.load(service.settings.metadata_store, covered, token="covered", release=100)
    work(service, "job", "superseded")
    service.jobs.retry("handover", "job", rewind=partial(resume.rewind, prefixes=[covered.resource]))
    assert work(service, "job").state is State.SUCCEEDED
    assert databases.exists(old)
    assert not databases.exists(covered)


@pytest.mark.slow
def test_handover_that_was_rolled_back_leaves_no_record_and_stops_no_older_one(service, source):
    service.submit(service.source(5), "newer")
    work(service, "newer", "recorded")
    job = work(service, "job")
    assert job.state is State.SUCCEEDED
    assert [event["type"] for event in HandoverMemory.of(job.memory).events or ()] == ["new_genome", "new_assembly"]


@pytest.mark.slow
@pytest.mark.parametrize("is_same_source", [False, True])
def test_retry_is_refused_if_a_newer_handover_has_copied_another_source(service, source, is_same_source):
    failed = work(service, "job", "datachecks")
    service.submit(source if is_same_source else service.source(5), "newer")
    work(service, "newer")
    if is_same_source:
        resume.check_order(service.settings, service.jobs, failed)
    else:
        with pytest.raises(WrongState, match="the newer handover newer"):
            resume.check_order(service.settings, service.jobs, failed)
    retry(service, "job")
    assert work(service, "job").state is (State.SUCCEEDED if is_same_source else State.FAILED)
    assert genes(service.target) == (3 if is_same_source else 5)


@pytest.mark.slow
def test_assembly_that_is_overtaken_after_its_swap_is_rolled_back_even_without_its_source(service, source):
    work(service, "job", "metadata", restart)
    databases.drop(source)
    service.submit(samples.sqlite(service.folder / f"{OLD}.db"), "newer")
    work(service, "newer")
    assert "the newer handover newer" in work(service, "job").message
    assert not databases.exists(service.target)


@pytest.mark.slow
@pytest.mark.parametrize(("present", "state"), [(5, State.FAILED), (1, State.SUCCEEDED), (0, State.SUCCEEDED)])
def test_rows_tell_another_address_of_the_target_from_a_clone(service, source, monkeypatch, present, state):
    monkeypatch.setattr(order, "identity_of", lambda database: database.name)
    service.submit(service.source(5), "newer", Address.of(f"sqlite:///{service.folder}/{CORE}.db"))
    work(service, "newer")
    if present:
        samples.sqlite(Path(service.target.path), genes=present)
    assert work(service, "job").state is state


@pytest.mark.slow
def test_retry_keeps_passed_datachecks_and_cannot_repeat_them_once_the_target_is_final(service, source):
    early = resume.rewind(work(service, "job", "metadata"), request_id="once")
    assert early.done == ("datachecks",)
    assert early.progress_complete == 1
    assert HandoverMemory.of(early.memory).retry_request == "once"
    retry(service, "job")
    late = work(service, "job", "events")
    assert HandoverMemory.of(late.memory).skipped_steps == ["datachecks", "dispatch"]
    assert workflow.place_of(late.id, late.spec, late.memory).is_under_way
    with pytest.raises(WrongState, match="cannot be repeated"):
        resume.rewind(late, recheck=True)
    dispatching = replace(late, memory={**late.memory, "dispatch": {"id": 7, "since": 0}})
    assert HandoverMemory.of(resume.rewind(dispatching).memory).dispatch.job.receipt is None


@pytest.mark.slow
def test_swap_that_is_undone_just_before_it_is_recorded_does_not_succeed(service, source, monkeypatch):
    observe(monkeypatch, order, "assemblies_lock", partial(databases.restore_all, service.target))
    assert "another handover has used" in work(service, "job").message


@pytest.mark.slow
def test_target_that_would_lose_an_object_by_the_end_of_the_copy_is_not_replaced(service, source, monkeypatch):
    monkeypatch.setattr(copy, "check_losses", Mock(side_effect=Failed("it would lose a view")))
    assert "it would lose a view" in work(service, "job").message
    assert not databases.exists(service.target)


@pytest.mark.slow
def test_second_target_that_cannot_be_written_fails_the_handover_before_any_copy(service, web, source):
    shutil.rmtree(web.location.path)
    assert work(service, "job").state is State.FAILED
    assert not databases.exists(service.target)


@pytest.mark.slow
def test_grch37_database_is_not_superseded_in_place_of_the_content_that_it_replaced(service, old, source):
    databases.drop(old)
    service.submit(samples.sqlite(service.folder / "homo_sapiens_core_100_37.db"), "grch37", old)
    assert work(service, "grch37").state is State.SUCCEEDED
    assert work(service, "job").state is State.SUCCEEDED
    assert databases.exists(old)


@pytest.mark.parametrize("stored", [{"copy_asked": True}, {"copy": {"id": 7, "since": 0}}])
def test_remote_job_starts_afresh_after_a_reset(stored):
    remote = HandoverMemory.of({**stored, "copy_errors": 3, "copy_list_errors": 2}).copy.job
    before = remote.was_reset
    remote.reset()
    assert (before, remote.was_reset) == (False, True)
    assert not remote.was_requested
    assert remote.server_errors == remote.list_errors == 0


@pytest.mark.slow
@pytest.mark.parametrize("action", ["replace", "finalize", "restore", "drop"])
def test_handover_changes_no_file_if_it_loses_its_locks_just_before_an_action(
    service, old, source, monkeypatch, action
):
    def files():
        return {path.name: path.read_bytes() for path in (service.folder / "staging").iterdir()}

    def lose_locks():
        monkeypatch.setattr(JobLocks, "check", Mock(side_effect=LocksLost))
        return files()

    samples.sqlite(Path(service.target.path), genes=1)
    before = observe(monkeypatch, databases, action, lose_locks)
    assert work(service, "job", "swapped" if action == "restore" else "").state is State.QUEUED
    assert before == [files()]


@pytest.mark.slow
def test_database_is_kept_if_the_records_no_longer_show_it_as_superseded(service, old, source):
    forget = partial(metadata.forget, service.settings.metadata_store, old)
    assert work(service, "job", "superseded", forget).state is State.SUCCEEDED
    assert databases.exists(old)
