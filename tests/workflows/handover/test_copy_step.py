"""The copy step puts only the content that passed the datachecks on the target."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address
from lockd.workflows.databases.fingerprinting import of_rows, quickest
from lockd.workflows.databases.mysql import connection
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.preflight import CopyOptions, check_copy
from lockd.workflows.handover import Settings
from lockd.workflows.handover.source_state import fingerprint_in, state_of, take_fingerprint, write_times_of
from lockd.workflows.handover.steps import copy as copy_step
from lockd.workflows.handover.steps import datachecks as datachecks_step
from lockd.workflows.settings import BadSetting
from lockd.workflows.steps import Failed
from tests.support.eventually import eventually
from tests.workflows.handover import samples
from tests.workflows.handover.samples import genes
from tests.workflows.handover.site import Killed, Site


@pytest.fixture
def site(tmp_path, lockd_client) -> Site:
    site = Site(tmp_path, lockd_client)
    checks = tmp_path / "checks.yml"
    checks.write_text("- {name: Ids, expects: ids are positive, no_rows: SELECT * FROM gene WHERE gene_id < 1}")
    site.values["dc_uri"] = str(checks)
    return site


def add_genes_before_copies(monkeypatch, *ids: int) -> None:
    """Adds one of these genes to the source right before each copy, as a program that ignores the lock would."""
    remaining, copy = list(ids), databases.copy

    def write_and_copy(source: Address, *arguments, **options) -> None:
        if remaining:
            samples.execute(Path(source.path), f"INSERT INTO gene VALUES ({remaining.pop(0)}, 'late')")
        copy(source, *arguments, **options)

    monkeypatch.setattr(databases, "copy", write_and_copy)


@pytest.mark.slow
def test_a_source_that_changes_during_the_copy_is_checked_and_copied_again(site, monkeypatch):
    add_genes_before_copies(monkeypatch, 10)
    run = site.run(site.source(3))
    site.work(run)
    assert run.messages.count(f"Datachecks passed, starting copy of {run.spec['src_uri']}") == 2
    assert genes(site.target()) == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ids", "reason"), [([-5], "datachecks found problems"), ([10, 11, 12], "during each of 3 copies")]
)
def test_handover_never_copies_data_to_the_target_that_has_not_passed_the_datachecks(site, monkeypatch, ids, reason):
    add_genes_before_copies(monkeypatch, *ids)
    run = site.run(site.source(3))
    with pytest.raises(Failed, match=reason):
        site.work(run)
    run.die()
    assert site.left() == set()


@pytest.mark.slow
def test_a_copy_from_before_a_crash_is_discarded_if_the_source_has_changed(site):
    source = site.source(3)
    run = site.run(source)

    def die_after_the_swap() -> None:
        if databases.is_swapped_in(site.target(), run.job_id):
            raise Killed

    run.moment = die_after_the_swap
    with pytest.raises(Killed):
        site.work(run)
    run.die()
    samples.execute(Path(source.path), "INSERT INTO gene VALUES (10, 'late')")
    site.work(run)
    assert genes(site.target()) == 4


def test_source_database_fingerprint_round_trips_through_the_format_that_a_handover_stores(site):
    source = site.source(3)
    samples.execute(Path(source.path), 'CREATE TABLE "a b " (c)')
    for method in (quickest, of_rows):
        fingerprint = databases.fingerprint_of(source, method=method)
        assert fingerprint_in(state_of(fingerprint)) == fingerprint


def test_copy_settings_are_parsed_and_validated(tmp_path):
    options = Settings.of({"copy_threads": "2", "copy_definer": "code@%"}, tmp_path).copy_options
    assert options == CopyOptions(threads=2, definer="code@%")
    for name, value in (("copy_threads", "0"), ("copy_definer", "code"), ("copy_definer", "'code'@'%'")):
        with pytest.raises(BadSetting, match=name):
            Settings.of({name: value}, tmp_path)


@pytest.mark.slow
def test_sqlite_source_that_changes_between_the_datachecks_and_the_copy_is_checked_again(site):
    source = site.source(3)
    run = site.run(source)

    def add_bad_gene(step: str) -> None:
        if step == "copy":
            samples.execute(Path(source.path), "INSERT INTO gene VALUES (-5, 'late')")

    with pytest.raises(Failed, match="datachecks found problems"):
        site.work(run, add_bad_gene)
    run.die()
    assert site.left() == set()


@pytest.mark.slow
@pytest.mark.parametrize("genes", [0, 3])
def test_mysql_source_that_changes_between_the_datachecks_and_the_copy_is_checked_again(site, mariadb, new_name, genes):
    source, target = samples.make(mariadb.with_name(new_name()), genes), mariadb.with_name(new_name())
    run = site.run(source, tgt_uri=target.uri)

    def add_bad_gene(step: str) -> None:
        if step == "copy":
            with open_session(source) as execute:
                execute("INSERT INTO gene VALUES (-5, 'late')")

    with pytest.raises(Failed, match="datachecks found problems"):
        site.work(run, add_bad_gene)
    run.die()
    assert not databases.exists(target)


@pytest.fixture(params=["sqlite", "sqlite-wal", "mariadb"])
def idle(request, site):
    """Yields a source that nobody is writing to, and a target for it."""
    if request.param == "mariadb":
        server, new_name = request.getfixturevalue("mariadb"), request.getfixturevalue("new_name")
        source = samples.make(server.with_name(new_name()), 3)
        yield source, server.with_name(new_name())
        return
    source = site.source(3)
    with closing(sqlite3.connect(source.path)) as reader:  # It keeps the writes of others in the log.
        if request.param == "sqlite-wal":
            reader.executescript("PRAGMA journal_mode = WAL; SELECT * FROM gene")
        os.utime(source.path, (0, 0))
        yield source, site.target()


def write(database: Address, statement: str) -> None:
    with databases.connected(database, write=True) as writer:
        writer.exec_driver_sql(statement)


@pytest.mark.slow
def test_source_without_signs_of_a_write_is_not_read_between_the_datachecks_and_the_copy(site, idle, monkeypatch):
    source, target = idle
    eventually(lambda: write_times_of(source))
    monkeypatch.delattr(copy_step, "is_as_checked")
    site.work(site.run(source, tgt_uri=target.uri))
    assert databases.fingerprint_of(target) == databases.fingerprint_of(source)


@pytest.mark.slow
def test_bad_row_that_is_missing_from_the_datachecks_until_the_copy_begins_is_not_installed(site, idle, monkeypatch):
    source, target = idle
    write(source, "INSERT INTO gene VALUES (-5, 'bad')")
    eventually(lambda: write_times_of(source))
    run_checks, copy = datachecks_step.run_checks, databases.copy

    def hide_and_check(*arguments):
        monkeypatch.setattr(datachecks_step, "run_checks", run_checks)
        write(source, "DELETE FROM gene WHERE gene_id = -5")
        return run_checks(*arguments)

    def restore_and_copy(*arguments, **options):
        write(source, "REPLACE INTO gene VALUES (-5, 'bad')")
        copy(*arguments, **options)

    # A deleted row would leave traces in SQLite's pages.
    def take_rows(settings, run, database, activity, _method):
        return take_fingerprint(settings, run, database, activity, of_rows)

    monkeypatch.setattr(datachecks_step, "take_fingerprint", take_rows)
    monkeypatch.setattr(datachecks_step, "run_checks", hide_and_check)
    monkeypatch.setattr(databases, "copy", restore_and_copy)
    run = site.run(source, tgt_uri=target.uri)
    with pytest.raises(Failed, match="datachecks found problems"):
        site.work(run)
    run.die()
    assert not databases.exists(target)


@pytest.mark.slow
def test_table_that_was_written_to_in_this_second_has_no_write_time(mariadb, new_name, monkeypatch):
    source = samples.make(mariadb.with_name(new_name()), 3)
    with open_session(source) as execute:
        [[last]] = execute(
            "SELECT UNIX_TIMESTAMP(MAX(UPDATE_TIME)) FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
        )
    monkeypatch.setattr(connection, "COPY_SETTINGS", f"{connection.COPY_SETTINGS}, timestamp = {last}")
    assert write_times_of(source) is None


@pytest.mark.slow
def test_sqlite_source_that_release_0_19_has_fingerprinted_by_rows_is_not_checked_again(site):
    source = site.source(3)
    run = site.run(source)

    def store_as_0_19(step: str) -> None:
        if step == "copy":
            run.remember(checked=state_of(databases.fingerprint_of(source, method=of_rows)), write_times=None)

    site.work(run, store_as_0_19)
    assert not any("repeating the datachecks" in message for message in run.messages)
    assert genes(site.target()) == 3


@pytest.mark.slow
def test_datachecks_may_use_a_scratch_table_in_a_sqlite_source(site, monkeypatch):
    source, run_checks = site.source(3), datachecks_step.run_checks

    def check_with_scratch_table(*arguments):
        with closing(sqlite3.connect(source.path)) as checker:
            checker.executescript("PRAGMA secure_delete = OFF; CREATE TABLE t AS SELECT randomblob(99); DROP TABLE t")
        return run_checks(*arguments)

    monkeypatch.setattr(datachecks_step, "run_checks", check_with_scratch_table)
    site.work(site.run(source))
    assert genes(site.target()) == 3


@pytest.mark.slow
def test_files_of_an_earlier_attempt_are_gone_before_the_room_for_a_sqlite_copy_is_checked(site, monkeypatch):
    run = site.run(site.source(3))

    def die_before_the_swap() -> None:
        if databases.exists(databases.scratch(site.target(), run.job_id)):
            raise Killed

    run.moment = die_before_the_swap
    with pytest.raises(Killed):
        site.work(run)
    run.die()
    assert site.left()
    seen = []

    def look_and_check(*arguments, **options):
        seen.append(site.left())
        return check_copy(*arguments, **options)

    monkeypatch.setattr(copy_step, "check_copy", look_and_check)
    site.work(run)
    assert seen == [set()]
