"""Tests handovers run by real workers: concurrent ones, deadlocked ones, deleted ones, and ones whose target fails."""

import threading
from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address
from lockd.workflows.handover.resume import check_order
from lockd.workflows.handover.workflow import place_of
from lockd.workflows.jobs import Backlog, State, WrongState
from lockd.workflows.steps import Failed
from tests.support.eventually import TIMEOUT_S, eventually
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Gate
from tests.workflows.handover.samples import CORE, genes

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def start_workers(service):
    service.workers.start()


def test_two_handovers_to_one_target_run_one_after_the_other(service, monkeypatch):
    gate = Gate(monkeypatch, "copy")
    service.submit(service.source(3), "first")
    eventually(lambda: gate.came)
    service.submit(service.source(5), "second")
    waits = Backlog(service.jobs.database, "handover", place_of).explain(service.job("second"))
    assert (waits.state, waits.waits_for) == (State.QUEUED, ("handover:first",))
    assert len(gate.came) == 1
    gate.opens.set()
    assert service.ended("first").state is service.ended("second").state is State.SUCCEEDED
    assert genes(service.target) == 5
    assert (service.ended("second").progress_complete, service.ended("second").progress_total) == (3, 3)
    assert service.messages("second")[-1].startswith("Handover successful: ")


def test_handover_cannot_be_retried_after_a_newer_one_has_replaced_its_target_from_another_source(service, monkeypatch):
    gate = Gate(monkeypatch, "copy")
    service.submit(service.source(2), "first")
    service.submit(service.source(3), "older")
    service.jobs.cancel("handover", "older")
    check_order(service.settings, service.jobs, service.job("older"))
    service.submit(service.source(5), "newer")
    gate.opens.set()
    assert service.ended("newer").state is State.SUCCEEDED
    with pytest.raises(WrongState, match="the newer handover newer has since replaced the target"):
        check_order(service.settings, service.jobs, service.job("older"))


def test_one_of_two_handovers_that_target_each_others_source_fails_with_a_deadlock_error(service, monkeypatch):
    gate = Gate(monkeypatch, "copy")
    one, other = service.source(3), service.source(5)
    reaches = threading.Barrier(2)
    monkeypatch.setattr("lockd.workflows.handover.steps.datachecks.check_source", lambda *_: reaches.wait(TIMEOUT_S))
    service.submit(one, "one", target=other)
    service.submit(other, "other", target=one)
    eventually(lambda: gate.came)
    gate.opens.set()
    states = {token: service.ended(token).state for token in ("one", "other")}
    assert sorted(states.values()) == [State.FAILED, State.SUCCEEDED]
    [failed] = [token for token, state in states.items() if state is State.FAILED]
    assert service.messages(failed)[-1].startswith("Handover failed: waiting for its locks would cause a deadlock: ")
    assert genes(one) == genes(other)


ONE_COPY_AT_A_TIME = pytest.mark.parametrize("service", [{"copies_per_server": "1"}], indirect=True)


@ONE_COPY_AT_A_TIME
def test_limit_on_concurrent_database_copies_applies_to_each_server_separately(service, monkeypatch):
    gate = Gate(monkeypatch, "copy")
    (service.folder / "elsewhere").mkdir()
    beside, elsewhere = service.target.with_name("beside"), Address.of(f"sqlite:///{service.folder}/elsewhere/a.db")
    service.submit(service.source(3), "first")
    eventually(lambda: gate.came)
    service.submit(service.source(5), "second", target=beside)
    eventually(lambda: service.job("second").state is State.WAITING)
    waits, folder = service.job("second"), f"sqlite:///{service.folder}"
    assert waits.waits_for == ("handover:first",)
    assert waits.message == (
        f"Waiting for a slot of {folder}/from-5/.copies, {folder}/staging/.copies, held by handover:first"
    )
    service.submit(service.source(7), "third", target=elsewhere)
    eventually(lambda: len(gate.came) == 2)
    assert [target for _, target, _ in gate.came] == [service.target, elsewhere]
    gate.opens.set()
    assert {service.ended(token).state for token in ("first", "second", "third")} == {State.SUCCEEDED}
    assert [genes(target) for target in (service.target, beside, elsewhere)] == [3, 5, 7]


@ONE_COPY_AT_A_TIME
def test_handover_waiting_for_its_target_lock_does_not_count_against_the_concurrent_copy_limit(service):
    with service.client.lock(service.target.resource, owner="someone"):
        service.submit(service.source(3), "blocked")
        eventually(lambda: service.job("blocked").state is State.WAITING)
        service.submit(service.source(5), "other", target=service.target.with_name("beside"))
        assert service.ended("other").state is State.SUCCEEDED
    assert service.ended("blocked").state is State.SUCCEEDED


@ONE_COPY_AT_A_TIME
def test_handover_can_be_deleted_while_it_waits_at_the_concurrent_copy_limit(service):
    with service.client.semaphore(f"sqlite:///{service.folder}/staging/.copies", slots=1):
        service.submit(service.source(3), "a")
        eventually(lambda: service.job("a").state is State.WAITING)
        service.jobs.delete("handover", "a")
        eventually(lambda: not service.jobs.list(kind="handover").jobs)
    assert list((service.folder / "staging").iterdir()) == []


@ONE_COPY_AT_A_TIME
def test_failed_database_copy_releases_its_semaphore_slots_before_the_rollback(service, monkeypatch):
    def fail(*_: object, **__: object) -> None:
        raise Failed("the disk is full")

    monkeypatch.setattr(databases, "copy", fail)
    rollback = Gate(monkeypatch, "restore")
    service.submit(service.source(3), "a")
    eventually(lambda: rollback.came)
    assert [holder.name for holder in service.client.list() if holder.name.endswith(".copies")] == []
    rollback.opens.set()
    assert service.ended("a").message == "Handover failed: the disk is full"


def test_failed_handover_reports_its_error_and_leaves_the_target_unchanged(service, monkeypatch):
    samples.sqlite(Path(service.target.path), genes=1)

    def load(*_: object, **__: object) -> None:
        raise Failed("the metadata database is full")

    monkeypatch.setattr(databases.metadata, "load", load)
    service.submit(service.source(3), "a")
    job = service.ended("a")
    assert (job.state, job.message) == (State.FAILED, "Handover failed: the metadata database is full")
    assert genes(service.target) == 1


def test_deleting_a_running_handover_leaves_the_target_unchanged(service, monkeypatch):
    samples.sqlite(Path(service.target.path), genes=1)
    gate = Gate(monkeypatch, "replace")
    service.submit(service.source(3), "a")
    eventually(lambda: gate.came)
    service.jobs.delete("handover", "a")
    gate.opens.set()
    eventually(lambda: not service.jobs.list(kind="handover").jobs)
    assert genes(service.target) == 1
    assert [path.name for path in (service.folder / "staging").iterdir()] == [f"{CORE}.db"]


def test_only_the_last_handover_message_contains_success_or_failure_keywords(service):
    """Ensembl's clients look for these words in the newest message."""
    service.submit(service.source(3), "a")
    service.ended("a")
    *before, last = service.messages("a")
    assert "successful" in last
    assert not any(word in message for message in before for word in ("successful", "failed", "problems"))


def test_copy_keeps_its_locks_through_fifteen_seconds_without_a_renewal(service, lockd_server, monkeypatch):
    gate = Gate(monkeypatch, "copy")
    service.submit(service.source(3), "long")
    eventually(lambda: gate.came)
    held = {holder.token for holder in service.client.list()}
    lockd_server.advance(15)
    still_held = {holder.token for holder in service.client.list()}
    gate.opens.set()
    assert still_held == held
    assert service.ended("long").state is State.SUCCEEDED
    assert len(gate.came) == 1
