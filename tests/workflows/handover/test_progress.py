"""Tests that a handover's message names the phase that is running, and says how far it has come."""

import re
from contextlib import suppress
from dataclasses import replace
from itertools import groupby

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, Progress
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.sqlite import copy as sqlite_copy
from lockd.workflows.databases.waits import Wait, Waits, current_waits
from lockd.workflows.handover.progress import CopyProgress, ProgressMessage
from lockd.workflows.jobs import State
from tests.support.eventually import eventually
from tests.support.proxy import Proxy
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.small_run import SmallRun
from tests.workflows.handover.stepwise import work

TARGET = Address.of("mysql://db.invalid/x")
DATACHECKS = """
- {name: Positive, expects: ids are positive, no_rows: SELECT * FROM gene WHERE gene_id < 1}
- {name: Other, expects: nothing, groups: [variation], no_rows: SELECT 1}
- {name: Small, expects: ids are small, no_rows: SELECT * FROM gene WHERE gene_id > 99}
"""


@pytest.fixture
def datachecks(tmp_path):
    path = tmp_path / "checks.yml"
    path.write_text(DATACHECKS)
    return str(path)


@pytest.fixture
def run(lockd_client):
    return SmallRun(lockd_client, {})


def rows(percent):
    return Progress(Activity.ROWS, percent, 100, "bytes")


def phases(run):
    return [phase for phase, _ in groupby(status.partition(":")[0] for status in run.statuses)]


def test_message_names_the_phase_of_each_long_statement(tmp_path, lockd_client, mariadb, new_name, datachecks):
    source = samples.make(mariadb.with_name(new_name()), 3)
    with open_session(source) as execute:
        for table, count in (("exon", 20_000), ("failed_variation", 10_000)):
            execute(f"CREATE TABLE {table} (id INT, KEY (id)) ENGINE=MyISAM SELECT seq AS id FROM seq_1_to_{count}")
    checksum = rb"COUNT\(\*\), SUM.*`failed_variation`"
    expected = [
        (checksum, r"Checksumming the source: 1 of 4 tables"),
        (rb"gene_id > 99", r"Running datachecks: 1 of 2 checks"),
        (rb"(?<!SHOW )CREATE TABLE `gene`", r"Creating the schema: \d of 4 tables"),
        (rb"INSERT INTO `exon`", r"Copying rows: 0\.0%"),
        (rb"`exon` ENABLE KEYS", r"Building indexes: 0 of 2 tables"),
        (rb"INSERT INTO `failed_variation`", r"Copying rows: [1-9]\d\.\d%.*"),
        (rb"`failed_variation` ENABLE KEYS", r"Building indexes: 1 of 2 tables"),
        (checksum, r"Verifying the copy: 1 of 4 tables"),
        (rb"RENAME TABLE", r"Replacing the target"),
    ]
    service = Service(tmp_path, lockd_client, dc_uri=datachecks, copy_threads="1")

    def hold_until_shown(request):
        if expected and re.search(expected[0][0], request, re.DOTALL):
            with suppress(AssertionError):  # The request must go on, so that the test fails instead of hanging.
                eventually(lambda: re.fullmatch(expected[0][1], service.job("h").message))
                del expected[0]

    with Proxy(mariadb.port) as proxy:
        proxy.before_request = hold_until_shown
        server = replace(mariadb, port=proxy.port)
        service.submit(server.with_name(source.name), "h", server.with_name(new_name()))
        job = work(service, "h")
    service.jobs.database.close()
    assert expected == []
    assert job.state is State.SUCCEEDED


@pytest.mark.slow
def test_sqlite_handover_names_its_phases_without_reporting_them(site, datachecks):
    site.values["dc_uri"] = datachecks
    run = site.run(site.source(3))
    site.work(run)
    assert phases(run) == [
        "Checking that a copy is possible",
        "Checksumming the source",
        "Running datachecks",
        "Checking that a copy is possible",
        "Copying rows",
        "Verifying the copy",
        "Checking the integrity of the copy",
        "Replacing the target",
    ]
    assert not set(run.statuses) & set(run.messages)


@pytest.mark.slow
def test_rollback_replaces_the_message_of_the_last_phase(site):
    run = site.run(site.source(3))
    run.done = ["metadata", "dispatch", "superseded", "events"]
    site.work(run)
    site.fail(run)
    run.die()
    assert run.statuses[-1] == "Rolling back the copy"


@pytest.mark.parametrize(("by_rows", "counts", "unit"), [(False, [0, 3], "pages"), (True, [0, 1, 2], "tables")])
def test_sqlite_checksum_counts_its_pages_or_tables(tmp_path, by_rows, counts, unit):
    reported: list[Progress] = []
    heartbeat = Heartbeat(on_progress=reported.append, every=0)
    sqlite_copy.fingerprint(samples.sqlite(tmp_path / "a.db"), heartbeat, Activity.VERIFICATION, by_rows=by_rows)
    assert reported == [Progress(Activity.VERIFICATION, done, counts[-1], unit) for done in counts]


def test_no_phase_contains_a_word_that_ensembls_clients_take_for_an_outcome():
    assert not [activity for activity in Activity if re.search("failed|problems|successful", activity.value)]


def test_unchanged_message_is_stored_again_only_after_a_stall(run):
    waits = Waits()
    show = ProgressMessage(run)
    previous = current_waits.set(waits)
    for done, stalled in ((0, None), (1, None), (1, None), (2, Wait("db")), (1, None)):
        waits.stalled = stalled
        show(Progress(Activity.INDEXES, done, 3))
    current_waits.reset(previous)
    assert run.statuses == [f"Building indexes: {done} of 3 tables" for done in (0, 1, 1)]


def test_rows_have_an_estimate_and_are_reported_at_growing_intervals(run):
    times = iter([0, *range(0, 301, 3)])
    show = CopyProgress(run, TARGET, 2 * 2**30, lambda: next(times))
    for percent in range(101):
        show(rows(percent))
    assert run.statuses[:2] == ["Copying rows: 0.0%", "Copying rows: 1.0%, about 4m56s left for the rows"]
    assert run.statuses[-2:] == ["Copying rows: 99.0%, about 3.0s left for the rows", "Copying rows: 100.0%"]
    assert run.messages[0] == f"Copying to {TARGET}: 41.0 MiB of 2.0 GiB (2%), about 4m54s left for the rows"
    assert len(run.messages) == 8


def test_end_of_the_rows_adds_no_report(run):
    times = iter([0, 0, 1000])
    show = CopyProgress(run, TARGET, 2**30, lambda: next(times))
    show(rows(0))
    show(rows(100))
    assert run.statuses[-1] == "Copying rows: 100.0%"
    assert run.messages == []


def test_other_phases_have_no_estimate_and_no_reports_and_do_not_count_for_the_rows(run):
    times = iter([0, 0, 1000, 1001, 1001, 2000, 2001])
    show = CopyProgress(run, TARGET, 2**30, lambda: next(times))
    indexes = Progress(Activity.INDEXES, 1, 2)
    for progress in (Progress(Activity.TABLES), rows(0), rows(10), indexes, rows(10), rows(50)):
        show(progress)
    assert run.statuses == [
        "Creating the schema",
        "Copying rows: 0.0%",
        "Copying rows: 10.0%, about 9.0s left for the rows",
        "Building indexes: 1 of 2 tables",
        "Copying rows: 10.0%",
        "Copying rows: 50.0%, about 2.0s left for the rows",
    ]
    assert run.messages == []


def test_rows_have_no_estimate_while_nothing_moves_and_a_stall_does_not_count(run):
    times = iter([0, 0, 1, 2, 900, 901])
    waits = Waits()
    show = CopyProgress(run, TARGET, 2**30, lambda: next(times))
    previous = current_waits.set(waits)
    for percent, stalled in ((0, None), (10, None), (10, None), (10, Wait("db")), (50, None)):
        waits.stalled = stalled
        show(rows(percent))
    current_waits.reset(previous)
    assert [status.removeprefix("Copying rows: ") for status in run.statuses] == [
        "0.0%",
        "10.0%, about 9.0s left for the rows",
        "10.0%",
        "50.0%, about 3.0s left for the rows",
    ]
