"""Tests what lockd writes into an eHive pipeline, and how it reads what eHive's workers leave there."""

import shutil
from pathlib import Path

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.event import ehive
from lockd.workflows.event.ehive import Status
from lockd.workflows.steps import Failed
from tests.workflows.event.hives import NO_REAL, REAL

EVENT = {"event": {"type": "new_assembly", "genome": "homo_sapiens"}, "timestamp": 1}


def test_added_ehive_job_stays_blocked_until_lockd_starts_it(either_hive):
    first, second = ehive.add(either_hive.address, [("dump_dna", EVENT), ("dump_peptide", EVENT)])
    assert either_hive.jobs() == {first: "SEMAPHORED", second: "SEMAPHORED"}
    assert ehive.read_state(either_hive.address, first).status is Status.SUBMITTED
    for _ in "12":
        ehive.start(either_hive.address, first)
    assert either_hive.jobs() == {first: "READY", second: "SEMAPHORED"}
    assert ehive.read_state(either_hive.address, first).input == EVENT


def test_ehive_job_counts_are_correct_after_jobs_are_added_started_and_withdrawn(either_hive):
    first, second = ehive.add(either_hive.address, [("dump_dna", EVENT), ("dump_dna", EVENT | {"timestamp": 2})])
    ehive.start(either_hive.address, first)
    ehive.withdraw(either_hive.address, {second: None})
    stats = either_hive.execute("SELECT * FROM analysis_stats WHERE analysis_id = 1")[0]
    assert (stats.status, stats.total_job_count, stats.semaphored_job_count, stats.ready_job_count) == (
        "LOADING",
        1,
        0,
        1,
    )


def test_adding_an_ehive_job_leaves_job_counts_alone_if_database_triggers_maintain_them(hive):
    hive.execute("INSERT INTO hive_meta VALUES ('hive_use_triggers', '1')")
    ehive.add(hive.address, [("dump_dna", EVENT)])
    assert hive.execute("SELECT total_job_count FROM analysis_stats WHERE analysis_id = 1")[0].total_job_count == 0


def test_long_ehive_job_input_is_stored_as_extended_data(either_hive):
    event = EVENT | {"comment": "ü$@" * 400}
    (id,) = ehive.add(either_hive.address, [("dump_dna", event)])
    assert either_hive.execute("SELECT input_id FROM job")[0].input_id == "_extended_data_id 1"
    assert ehive.read_state(either_hive.address, id).input == event


def test_adding_ehive_jobs_creates_none_if_one_analysis_is_unknown(either_hive):
    with pytest.raises(Failed, match="has no analysis 'dump_all'"):
        ehive.add(either_hive.address, [("dump_dna", EVENT), ("dump_all", EVENT)])
    assert either_hive.jobs() == {}


def test_withdrawing_ehive_jobs_keeps_the_running_and_finished_ones(either_hive):
    ids = ehive.add(either_hive.address, [("dump_dna", EVENT | {"timestamp": n}) for n in range(4)])
    for id, status in zip(ids, ("SEMAPHORED", "READY", "RUN", "DONE"), strict=True):
        either_hive.set(id, status)
    ehive.withdraw(either_hive.address, dict.fromkeys(ids))
    assert either_hive.jobs() == {ids[2]: "RUN", ids[3]: "DONE"}


@pytest.mark.slow
def test_ehive_job_is_complete_once_all_its_descendants_are_done(either_hive):
    address, id = either_hive.address, either_hive.job("dump_dna", "RUN")

    def seen():
        now = ehive.read_state(address, id)
        return now.status, now.complete, now.total, now.working, now.waiting

    assert seen() == (Status.RUNNING, 0, 1, 1, 0)
    funnel, (one, other) = either_hive.fan_out(id, ["DONE", "READY"])
    either_hive.set(id, "DONE")
    assert seen() == (Status.RUNNING, 2, 4, 0, 1)
    either_hive.set(other, "WRITE_OUTPUT")
    led_to = either_hive.job("part", "PASSED_ON", led_by=one)
    again = either_hive.job("part", "CLAIMED", led_by=led_to)
    assert seen() == (Status.RUNNING, 3, 6, 2, 0)
    for each in (other, again, funnel):
        either_hive.set(each, "DONE")
    either_hive.execute("INSERT INTO result VALUES (:id, :output)", id=id, output='{"files": 3}')
    assert seen() == (Status.COMPLETE, 6, 6, 0, 0)
    done = ehive.read_state(address, id)
    assert done.output == {"files": 3}
    assert len(done.completed or "") == len("2017-07-17 12:51:49")


@pytest.mark.slow
def test_failed_nested_ehive_job_makes_its_ancestors_and_dependent_jobs_show_as_failed(either_hive):
    root = either_hive.job("dump_dna", "DONE")
    outer, (part, _) = either_hive.fan_out(root, ["DONE", "READY"])
    inner, (lost, *_) = either_hive.fan_out(part, ["FAILED", "READY", "DONE"])
    for message, kind in (("disk full", "PIPELINE_ERROR"), ("gave up", "INFO")):
        either_hive.execute(
            "INSERT INTO log_message (job_id, msg, message_class) VALUES (:id, :m, :k)", id=lost, m=message, k=kind
        )
    for id in (root, part, inner, outer, lost):
        seen = ehive.read_state(either_hive.address, id)
        assert (seen.status, seen.message) == (Status.FAILED, f"job {lost} of part failed: disk full"), id


def test_ehive_job_that_waits_for_other_jobs_has_status_submitted(hive):
    root = hive.job("dump_dna", "DONE")
    funnel, _ = hive.fan_out(root, ["RUN", "READY"])
    assert ehive.read_state(hive.address, funnel).status is Status.SUBMITTED


@pytest.mark.parametrize("controls_itself", [False, True])
def test_ehive_fan_in_job_without_a_semaphore_link_depends_on_its_sibling_jobs(hive, controls_itself):
    """A funnel without that link waits for its siblings."""
    root = hive.job("dump_dna", "DONE")
    funnel, (part, _) = hive.fan_out(root, ["DONE", "READY"])
    hive.execute("UPDATE job SET controlled_semaphore_id = NULL")
    if controls_itself:
        hive.execute("UPDATE job SET controlled_semaphore_id = 1 WHERE job_id = :id", id=funnel)
    assert ehive.read_state(hive.address, funnel).status is Status.SUBMITTED
    lost = hive.job("part", "FAILED", led_by=part)
    assert ehive.read_state(hive.address, funnel).message == f"job {lost} of part failed"


def test_ehive_job_message_lists_three_failed_jobs_and_counts_the_rest(hive):
    root = hive.job("dump_dna", "DONE")
    hive.fan_out(root, ["FAILED"] * 5)
    assert ehive.read_state(hive.address, root).message == (
        "job 3 of part failed; job 4 of part failed; job 5 of part failed; and 2 more"
    )


def test_job_state_has_the_latest_progress_message(hive):
    root = hive.job("dump_dna", "RUN")
    for message in ("chromosome 1", "chromosome 2"):
        hive.execute("INSERT INTO job_progress (job_id, message) VALUES (:id, :message)", id=root, message=message)
    assert ehive.read_state(hive.address, root).message == "chromosome 2"


def test_truncating_an_ehive_progress_message_does_not_expose_a_password(hive):
    root = hive.job("dump_dna", "RUN")
    message = f"{'x' * 980} mysql://ada:S3cret-pa55@db/x"
    hive.execute("INSERT INTO job_progress (job_id, message) VALUES (:id, :message)", id=root, message=message)
    assert "S3cret" not in ehive.read_state(hive.address, root).message


@pytest.mark.slow
def test_removing_an_ehive_job_deletes_only_that_job_and_its_result(either_hive):
    root = either_hive.job("dump_dna", "DONE")
    factory = either_hive.job("dump_dna", "DONE", led_by=root)
    funnel, parts = either_hive.fan_out(factory, ["DONE", "DONE"])
    either_hive.set(funnel, "DONE")
    before = either_hive.jobs()
    for id in (factory, funnel):
        either_hive.execute("INSERT INTO result VALUES (:id, '{}')", id=id)
        ehive.remove(either_hive.address, id)
    assert either_hive.jobs() == {id: before[id] for id in (root, *parts)}
    assert either_hive.execute("SELECT * FROM result") == []
    with pytest.raises(ehive.NoSuchJob, match=f"has no job {factory}"):
        ehive.remove(either_hive.address, factory)


@pytest.mark.parametrize("status", ["RUN", "CLAIMED", "DONE"])
def test_running_ehive_job_cannot_be_deleted(hive, status):
    root = hive.job("dump_dna", status)
    hive.fan_out(root, ["READY"])
    with pytest.raises(
        ehive.JobInProgress, match=f"job {root} of dump_dna cannot be cancelled or deleted .* Ready in eHive: job 3"
    ):
        ehive.remove(hive.address, root)
    assert len(hive.jobs()) == 3


def test_database_without_ehive_tables_is_refused(tmp_path):
    (tmp_path / "other.db").touch()
    with pytest.raises(Failed, match="is not a database of eHive 2.5 or newer: it has no table analysis_base"):
        ehive.check(Address.of(f"sqlite:///{tmp_path}/other.db"), ["dump_dna"])


@pytest.mark.skipif(not REAL.is_dir(), reason=NO_REAL)
def test_job_states_are_read_from_a_real_ehive_pipeline(tmp_path):
    """The pipeline has three events. Each has a root job that creates a funnel and a fan, whose jobs have one child
    each.

    Job 1 created 2 to 6, and job 14 created 15 to 19; these are all done. Job 7 created 8 to 13. Of these, 11 failed,
    so the funnel 8 waits forever. Job 20 has no children.
    """
    path = shutil.copy(REAL / "ehive_pipeline.sqlite", tmp_path / "hive.sqlite")
    Path(path).chmod(0o600)
    address = Address.of(f"sqlite:///{path}")
    seen = {id: ehive.read_state(address, id) for id in range(1, 21)}
    failed = {id: each.message for id, each in seen.items() if each.status is Status.FAILED}
    assert failed == dict.fromkeys((7, 8, 11), "job 11 of TestRunnableParallel failed")
    assert {each.status for id, each in seen.items() if id not in failed} == {Status.COMPLETE}
    assert {id for id, each in seen.items() if each.output} == {1, 14, 20}
    assert (seen[1].completed, seen[1].output["names"]) == ("2017-07-17 12:53:51", ["Dan", "Jim"])
    assert seen[20].input == {"date": "today", "name": "Dave"}
    with pytest.raises(ehive.NoSuchJob):
        ehive.read_state(address, 21)
    (new,) = ehive.add(address, [("TestRunnable", EVENT)])
    assert ehive.read_state(address, new).status is Status.SUBMITTED
