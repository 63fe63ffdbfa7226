"""The state of an eHive job covers reused jobs, is read in linear time, and does not depend on text encodings."""

import hashlib

import pytest
from sqlalchemy import text

from lockd.workflows.databases import connected
from lockd.workflows.event import ehive
from lockd.workflows.event.ehive import Status
from lockd.workflows.event.ehive.dependencies import Dependencies
from lockd.workflows.event.portable import portable
from tests.workflows.event.hives import ANALYSES, Hive


def log(hive: Hive, id: int, message: str) -> None:
    hive.execute("INSERT INTO log_message (job_id, msg) VALUES (:id, :message)", id=id, message=message)


def literal(hive: Hive, value: bytes) -> str:
    """Returns the SQL for a text with exactly these bytes."""
    return f"CAST(X'{value.hex()}' AS TEXT)" if hive.address.engine == "sqlite" else f"X'{value.hex()}'"


def collide(hive: Hive, emitter: int, existing: int, input: str = "") -> None:
    """Logs what eHive logs when `emitter` tries to create a duplicate of `existing`."""
    (row,) = hive.execute("SELECT * FROM job WHERE job_id = :id", id=existing)
    job = f"Job( analysis_id={row.analysis_id}, {input or row.input_id} )"
    log(hive, emitter, f"JobAdaptor failed to store the local {job}, possibly due to a collision")


@pytest.mark.slow
def test_ehive_job_is_not_complete_until_the_downstream_jobs_it_shares_with_another_job_are_done(either_hive):
    hive = either_hive
    first = hive.job("dump_dna", "DONE")
    funnel, (part,) = hive.fan_out(first, ["FAILED"])
    second = hive.job("dump_dna", "DONE")
    log(hive, second, f"Discovered and using an existing funnel Job dbID={funnel} analysis=merge(4), input_id='{{}}'")
    assert ehive.read_state(hive.address, second).message == f"job {part} of part failed"
    assert ehive.reset_failed(hive.address, second) == 1
    hive.set(part, "DONE")
    hive.set(funnel, "READY")
    assert ehive.read_state(hive.address, second).status is Status.RUNNING
    hive.set(funnel, "DONE")
    after = hive.job("part", "RUN", led_by=funnel)
    assert ehive.read_state(hive.address, second).status is Status.RUNNING
    hive.set(after, "DONE")
    assert ehive.read_state(hive.address, second).status is Status.COMPLETE


def test_ehive_job_is_reported_as_failed_if_a_dependency_added_by_another_job_failed(hive):
    first = hive.job("dump_dna", "DONE")
    hive.fan_out(first, ["RUN"])
    hive.job("part", "FAILED", led_by=hive.job("dump_dna", "DONE"), controls=1)
    assert ehive.read_state(hive.address, first).status is Status.FAILED


@pytest.mark.slow
@pytest.mark.parametrize("is_long", [False, True])
def test_ehive_job_that_reuses_an_existing_job_shares_its_outcome(either_hive, is_long):
    hive = either_hive
    part = hive.job("part", "READY", led_by=hive.job("dump_dna", "DONE"))
    input = f'{{"files" => "{"x" * 300}"}}' if is_long else ""
    if is_long:
        digest = hashlib.md5(input.encode()).hexdigest()
        hive.execute("INSERT INTO analysis_data VALUES (7, :digest, :input)", digest=digest, input=input)
        hive.execute("UPDATE job SET input_id = '_extended_data_id 7' WHERE job_id = :id", id=part)
    second = hive.job("dump_dna", "DONE")
    collide(hive, second, part, input)
    for status, expected in (("READY", Status.RUNNING), ("FAILED", Status.FAILED), ("DONE", Status.COMPLETE)):
        hive.set(part, status)
        seen = ehive.read_state(hive.address, second)
        assert seen.status is expected


@pytest.mark.slow
def test_job_of_another_event_counts_as_reused_if_it_started_before_it_was_needed(either_hive):
    """The event's first job ends at 10:00, and its child leads to the shared job at 12:00."""
    hive = either_hive
    shared = hive.job("merge", "DONE", led_by=hive.job("dump_dna", "DONE"))
    root = hive.job("dump_dna", "DONE")
    child, sibling = (hive.job("part", "DONE", led_by=root) for _ in range(2))
    collide(hive, child, shared)
    collide(hive, child, sibling)
    hive.execute("UPDATE log_message SET when_logged = '2026-01-05 12:00:00'")
    hive.execute("UPDATE job SET when_completed = '2026-01-05 10:00:00'")
    update = "UPDATE job SET when_completed = :ended, runtime_msec = :runtime WHERE job_id = :id"
    for ended, runtime_msec, reused in (
        ("09:00:00", 5, 1),
        ("11:00:00", 5, 1),
        ("12:00:00", None, 1),
        ("12:01:00", 90_000, 1),
        ("12:01:00", 30_000, 0),
    ):
        hive.execute(update, ended=f"2026-01-05 {ended}", runtime=runtime_msec, id=shared)
        assert ehive.read_state(hive.address, root).reused == reused, (ended, runtime_msec)


def test_funnel_that_waited_for_a_second_event_is_not_reused_even_if_all_ends_within_a_second(hive):
    funnel, _ = hive.fan_out(hive.job("dump_dna", "DONE"), ["DONE"])
    second = hive.job("dump_dna", "DONE")
    collide(hive, second, funnel)
    log(hive, second, f"Discovered and using an existing funnel Job dbID={funnel} analysis=merge(4), input_id='{{}}'")
    hive.set(funnel, "DONE")
    hive.execute("UPDATE log_message SET when_logged = '2026-01-05 12:00:00'")
    hive.execute("UPDATE job SET when_completed = '2026-01-05 12:00:00'")
    seen = ehive.read_state(hive.address, second)
    assert (seen.status, seen.reused) == (Status.COMPLETE, 0)


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_reused_ehive_job_is_found_whatever_the_encoding_of_its_input(either_hive, encoding):
    hive, input = either_hive, "{'by' => 'José'}"
    part, second = hive.job("part", "READY"), hive.job("dump_dna", "DONE")
    hive.execute(f"UPDATE job SET input_id = {literal(hive, input.encode(encoding))} WHERE job_id = {part}")
    job = f"Job( analysis_id={ANALYSES.index('part') + 1}, {input} )"
    message = f"JobAdaptor failed to store the local {job}, possibly due to a collision".encode(encoding)
    hive.execute(f"INSERT INTO log_message (job_id, msg) VALUES ({second}, {literal(hive, message)})")
    assert ehive.read_state(hive.address, second).status is Status.RUNNING


def test_ehive_job_that_creates_the_same_child_twice_is_not_failed_by_an_unrelated_job(hive):
    unrelated = hive.job("part", "FAILED")
    root = hive.job("dump_dna", "DONE")
    child = hive.job("part", "DONE", led_by=root)
    hive.execute("UPDATE job SET param_id_stack = :stack WHERE job_id = :id", stack=str(root), id=child)
    hive.execute("UPDATE job SET input_id = '{}' WHERE job_id IN (:one, :other)", one=unrelated, other=child)
    collide(hive, root, child)
    seen = ehive.read_state(hive.address, root)
    assert (seen.status, seen.reused) == (Status.COMPLETE, 0)


@pytest.mark.slow
def test_resetting_an_ehive_job_resets_only_its_failed_dependencies(either_hive):
    hive = either_hive
    unrelated, root = hive.job("part", "FAILED"), hive.job("dump_dna", "DONE")
    funnel, (done, failed) = hive.fan_out(root, ["DONE", "FAILED"])
    hive.execute("UPDATE analysis_stats SET failed_job_count = 2, status = 'FAILED'")
    assert [ehive.reset_failed(hive.address, root) for _ in range(2)] == [1, 0]
    assert hive.jobs() == {unrelated: "FAILED", root: "DONE", funnel: "SEMAPHORED", done: "DONE", failed: "READY"}
    (stats,) = hive.execute("SELECT * FROM analysis_stats WHERE analysis_id = :id", id=ANALYSES.index("part") + 1)
    assert (stats.status, stats.failed_job_count, stats.ready_job_count) == ("LOADING", 1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["wide", "chain", "tree"])
def test_ehive_query_cost_is_linear_in_the_number_of_jobs(hive, shape):
    hive.execute(
        "CREATE INDEX log_message_job_idx ON log_message (job_id)"
    )  # eHive has this one, but none on prev_job_id
    parent = {"wide": lambda _id: 1, "chain": lambda id: id - 1, "tree": lambda id: id // 2}[shape]

    def instructions(size: int) -> int:
        rows = [{"id": id, "parent": parent(id) if id > 1 else None} for id in range(1, size + 1)]
        ticks: list[None] = []
        with connected(hive.address, write=True) as connection:
            connection.execute(text("DELETE FROM job"))
            insert = "INSERT INTO job (job_id, prev_job_id, analysis_id, input_id) VALUES (:id, :parent, 1, :id)"
            connection.execute(text(insert), rows)
            driver = connection.connection.driver_connection
            assert driver
            driver.set_progress_handler(lambda: ticks.append(None), 100)
            assert len(Dependencies(connection).of(1).ids) == size
        return len(ticks)

    assert instructions(20_000) < 5 * instructions(5000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("encoding", "micro", "in_json"),
    [("utf-8", "µ", "µ"), ("utf-8-sig", "µ", "µ"), ("latin-1", r"\xb5", r"\udcb5")],
)
def test_ehive_text_is_read_as_utf8_and_other_bytes_are_escaped(either_hive, encoding, micro, in_json):
    hive = either_hive

    def stored(value: str) -> str:
        return literal(hive, value.encode(encoding))

    id = hive.job("dump_dna", "RUN")
    input, output = stored('{"by" => "José"}'), stored('{"unit": "µl"}')
    hive.execute(f"UPDATE job SET input_id = {input}")
    hive.execute(f"INSERT INTO job_progress (job_id, message) VALUES ({id}, {stored('5 µl')})")
    hive.execute(f"INSERT INTO result VALUES ({id}, {output})")
    error = stored("1 µl\0")
    hive.execute(f"INSERT INTO log_message (job_id, msg, message_class) VALUES ({id}, {error}, 'WORKER_ERROR')")
    seen = ehive.read_state(hive.address, id)
    assert (seen.input, seen.message) == ({"by": "José"}, f"5 {micro}l")
    hive.set(id, "FAILED")
    assert ehive.read_state(hive.address, id).message == f"job {id} of dump_dna failed: 1 {micro}l"
    hive.set(id, "DONE")
    assert portable(ehive.read_state(hive.address, id).output) == {"unit": f"{in_json}l"}
    ehive.remove(hive.address, id)
    assert hive.jobs() == {}
