"""Tests submitting events, and reading and deleting their jobs."""

import json
import threading
from contextlib import closing
from dataclasses import replace

import pytest
from sqlalchemy import text

from lockd.workflows import event
from lockd.workflows.databases import connected
from lockd.workflows.event import State
from lockd.workflows.event.submit import jobs_of_request
from lockd.workflows.jobs import Database, DatabaseDown, IdConflict, Jobs, Submission, UnknownJob
from lockd.workflows.jobs.claims import Claim
from lockd.workflows.steps import TryAgain

EVENT = {"type": "new_assembly", "genome": "homo_sapiens", "size": 3.0}


def test_event_service_creates_a_job_for_each_process_configured_for_the_event_type(events, hive):
    dna, peptide = events.submit(EVENT)
    assert [(job.process, job.id, job.state) for job in (dna, peptide)] == [
        ("dump_dna", "1", State.SUBMITTED),
        ("dump_peptide", "2", State.SUBMITTED),
    ]
    assert events.get("dump_peptide", "2") == replace(peptide, message="Waiting for a free worker")
    assert peptide.event == EVENT
    assert hive.jobs() == {1: "SEMAPHORED", 2: "SEMAPHORED"}  # blocked until a worker of the service holds their locks


@pytest.mark.slow
def test_job_that_runs_a_command_gets_the_id_of_its_event_submission(events):
    listed, dna = events.submit(EVENT | {"type": "mixed"}, id="friday")
    assert (listed.id, listed.task, dna.id, dna.task) == ("friday", "friday:list", "1", "friday:dump_dna")
    assert events.get("list", "friday") == replace(listed, message="Waiting for a free worker")


def test_event_type_without_processes_is_accepted_and_starts_no_jobs(events):
    assert events.submit(EVENT | {"type": "nothing"}) == ()


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ([], "event: must be an object with type and genome"),
        ({"type": "new_assembly"}, "genome: is missing"),
        ({"genome": "x"}, "type: is missing"),
        (EVENT | {"genome": 5}, "genome: must be a JSON string"),
        (EVENT | {"genome": " x"}, "genome: must be printable and have no leading"),
        (EVENT | {"genome": "x" * 256}, "genome: has 256 bytes; the limit is 255"),
        (EVENT | {"type": "new"}, "type: 'new' is unknown; the types are new_assembly, dumped,"),
        (EVENT | {"type": "unknown_process"}, "type: unknown_process needs the process nobody"),
        (EVENT | {"type": "half_lost"}, "type: half_lost cannot be started: sqlite://"),
        (EVENT | {"size": float("nan")}, "event.size: is not a valid JSON number"),
        (EVENT | {"a": [{"b": "\ud800"}]}, "event.a[0].b: contains a lone surrogate"),
        (EVENT | {"a": {1, 2}}, "event.a: has the type set"),
        pytest.param(EVENT | {"a": "x" * 3_000_000}, "event: has more than the limit of 3000000 bytes", id="long"),
        pytest.param(EVENT | {"a": "é" * 500_000}, "event: has 30000", id="escaped"),
    ],
)
def test_rejected_event_starts_no_jobs(events, jobs, hive, given, reason):
    with pytest.raises(event.Rejected) as refusal:
        events.submit(given)
    assert str(refusal.value).startswith(reason)
    assert (hive.jobs(), jobs.list().jobs) == ({}, ())


@pytest.mark.parametrize("given", [{"id": "a/b"}, {"id": ""}, {"if_running": "no"}])
def test_event_submission_with_an_invalid_option_is_rejected(events, given):
    with pytest.raises(event.Rejected, match=f"^{next(iter(given))}: is '"):
        events.submit(EVENT, **given)


@pytest.mark.slow
def test_event_service_starts_no_jobs_for_an_event_if_one_of_its_pipelines_is_unreachable(events, jobs, hive):
    with pytest.raises(TryAgain) as refusal:
        events.submit(EVENT | {"type": "half_away"})
    assert "S3cret" not in str(refusal.value)
    assert (hive.jobs(), jobs.list().jobs) == ({}, ())


@pytest.mark.slow
def test_ehive_jobs_are_removed_if_the_event_cannot_be_stored(events, jobs, hive, monkeypatch):
    def down(*_):
        assert len(hive.jobs()) == 2
        raise DatabaseDown("no answer")

    monkeypatch.setattr(jobs, "submit_all", down)
    with pytest.raises(DatabaseDown):
        events.submit(EVENT)
    assert hive.jobs() == {}


@pytest.mark.slow
def test_event_submission_succeeds_if_the_database_connection_drops_after_its_jobs_are_saved(
    events, jobs, hive, monkeypatch
):
    record = jobs.submit_all

    def lost(*arguments):
        record(*arguments)
        raise DatabaseDown("the connection was lost")

    monkeypatch.setattr(jobs, "submit_all", lost)
    assert [job.id for job in events.submit(EVENT)] == ["1", "2"]
    assert len(hive.jobs()) == 2


@pytest.mark.slow
def test_resubmitting_an_event_with_the_same_id_creates_no_new_jobs(events, hive):
    first = events.submit(EVENT, id="friday")
    assert events.submit(EVENT | {"size": 3}, id="friday") == first
    with pytest.raises(IdConflict, match="a different event already has the id friday"):
        events.submit(EVENT | {"size": 4}, id="friday")
    assert len(hive.jobs()) == 2


@pytest.mark.slow
def test_concurrent_submissions_of_one_id_create_the_jobs_once(events, hive):
    found = []
    threads = [threading.Thread(target=lambda: found.append(events.submit(EVENT, id="friday"))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(found) == 4
    assert all(jobs == found[0] for jobs in found)
    assert len(hive.jobs()) == 2


@pytest.mark.slow
def test_event_id_deduplicates_submissions_until_a_job_is_deleted(events, hive):
    given = EVENT | {"event_id": 42}
    first = events.submit(given)
    assert events.submit(given) == first
    assert events.submit(given, id="monday") == first  # the command line generates a new id for each call
    assert events.submit(given | {"comment": "another"}) != first
    events.delete("dump_dna", first[0].id)
    again = events.submit(given)
    assert {job.id for job in again}.isdisjoint(job.id for job in first)
    assert events.submit(given) == again
    assert events.submit(EVENT) != events.submit(EVENT)


@pytest.mark.slow
def test_event_submission_can_opt_to_fail_if_a_job_is_already_running_for_its_genome(events, hive, lockd_server):
    events.submit(EVENT | {"type": "mixed"})
    with pytest.raises(event.AlreadyRunning, match="dump_dna is already running for homo_sapiens: job 1"):
        events.submit(EVENT, if_running="refuse")
    other = lockd_server.client()
    with (
        other.lock("event:list:mouse", owner="ada"),
        pytest.raises(event.AlreadyRunning, match="event:list:mouse is held by ada"),
    ):
        events.submit(EVENT | {"type": "dumped", "genome": "mouse"}, if_running="refuse")
    assert len(events.submit(EVENT | {"genome": "mouse"}, if_running="refuse")) == 2
    assert list(other.list()) == []
    assert len(hive.jobs()) == 3


@pytest.mark.slow
def test_ehive_jobs_created_outside_lockd_are_listed_newest_first(events, hive):
    first, second = hive.job("dump_dna", "RUN"), hive.job("dump_dna", "FAILED")
    hive.job("part", "RUN")
    events.submit(EVENT)
    assert [(job.id, job.state) for job in events.foreign_jobs("dump_dna")] == [
        (str(second), State.FAILED),
        (str(first), State.RUNNING),
    ]
    assert [job.id for job in events.foreign_jobs("dump_dna", before=second)] == [str(first)]
    assert events.foreign_jobs("list") == ()
    with pytest.raises(UnknownJob):
        events.foreign_jobs("no")


@pytest.mark.slow
def test_ehive_job_created_outside_lockd_can_be_read_and_deleted(events, hive):
    other, mine = hive.job("part", "RUN"), hive.job("dump_dna", "FAILED")
    seen = events.get("dump_dna", str(mine))
    assert (seen.state, seen.message, seen.task) == (State.FAILED, f"job {mine} of dump_dna failed", "")
    assert events.get("dump_dna", str(other)).state is State.RUNNING
    assert seen.event == {"number": mine}
    with pytest.raises(UnknownJob):
        events.delete("dump_dna", str(other))  # it belongs to another process
    events.delete("dump_dna", str(mine))
    assert hive.jobs() == {other: "RUN"}


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("process", "id"), [("dump_dna", "7"), ("dump_dna", "x"), ("list", "1"), ("no", "1"), ("", "")]
)
def test_reading_or_deleting_an_unknown_event_job_raises_unknown_job(events, process, id):
    for act in (events.get, events.delete):
        with pytest.raises(UnknownJob):
            act(process, id)


@pytest.mark.slow
def test_deleting_one_job_of_an_event_keeps_its_other_jobs(events, hive, jobs):
    dna, peptide = events.submit(EVENT)
    hive.set(int(peptide.id), "RUN")
    events.delete("dump_dna", dna.id)
    with pytest.raises(event.AlreadyRunning, match="Running in eHive: job 2 of dump_peptide"):
        events.delete("dump_peptide", peptide.id)
    assert (hive.jobs(), [job.id for job in jobs.list().jobs]) == ({2: "RUN"}, [peptide.task])


def test_uri_passwords_are_masked_in_the_job_returned_for_a_submitted_event(events):
    (job,) = events.submit(
        EVENT | {"type": "dumped", "database_uri": "mysql://ada:S3cret@db1:3306/x", "l": ["a://b:c@d"]}
    )
    assert job.event["database_uri"] == "mysql://ada:***@db1:3306/x"
    assert job.event["l"] == ["a://b:***@d"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"note": "#expr(6*7)expr#"}, "event.note"),
        ({"note": "is #db_password#"}, "event.note"),
        ({"note": [{"a": "#mysql_conn:db#"}]}, "event.note[0].a"),
        ({"note": "#e\u0301#"}, "event.note"),
        ({"#expr(1)expr#": 1}, "event.#expr(1)expr#"),
        ({"a": "#expr(", "b": "6*7)expr#"}, "event.a"),
        ({"uri": "mysql://ada:a#S3cret#b@db/x"}, "event.uri"),
        ({"genome": "#genome#"}, "event.genome"),
    ],
)
def test_event_containing_an_ehive_expression_is_refused_only_if_it_would_be_sent_to_ehive(events, hive, fields, field):
    with pytest.raises(event.Rejected, match="eHive would evaluate") as refusal:
        events.submit(EVENT | fields)
    assert (refusal.value.field, hive.jobs()) == (field, {})
    assert "S3cret" not in str(refusal.value)
    assert events.submit(EVENT | fields | {"type": "listed"})


@pytest.mark.slow
def test_hash_signs_that_ehive_does_not_evaluate_are_accepted(events):
    assert events.submit(EVENT | {"note": "fixes #12 and #13, see https://example.org/a#b ## done"})


def test_an_event_that_mariadb_cannot_store_is_refused(settings, lockd_client, mariadb, new_name):
    address = mariadb.with_name(new_name())
    with connected(address.location, write=True) as connection:
        connection.execute(text(f"CREATE DATABASE {address.name}"))
    with closing(Database(address.uri)) as database:
        events = event.Events(settings, Jobs(database), lockd_client)
        deepest = json.loads("[" * events.depth_max + "]" * events.depth_max)
        assert events.submit(EVENT | {"x": deepest})
        with pytest.raises(event.Rejected, match="event.x: is nested more than 29 levels deep"):
            events.submit(EVENT | {"x": [deepest]})


@pytest.mark.slow
def test_repeated_event_is_recognised_after_its_passwords_were_erased(events, jobs):
    given = EVENT | {"type": "mixed", "event_id": "1", "database_uri": "mysql://ro:S3cret@build:3306/genes"}
    first = events.submit(given, id="friday")
    claim = Claim(jobs.database, jobs.get("event", first[0].task).number, 1)
    claim.take(0)
    claim.write({"state": "SUCCEEDED", "ended_ms": 1})
    assert "S3cret" not in str(jobs.get("event", first[0].task).spec)
    assert [job.task for job in events.submit(given, id="friday")] == [job.task for job in first]


def test_repeated_event_gets_all_its_jobs_even_if_they_fill_several_pages(jobs: Jobs) -> None:
    event = {"type": "wide", "genome": "mus"}
    ids = [jobs.submit("event", Submission({"event": event}, {"request": "friday"})).id for _ in range(101)]
    assert [job.id for job in jobs_of_request(jobs, "friday", event)] == ids
