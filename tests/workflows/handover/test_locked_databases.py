"""Tests that a submission is accepted while a database that it looks at is locked, and that its job makes up for it."""

import sqlite3
import threading
from contextlib import closing, contextmanager

import pytest

from lockd.workflows.databases import connections
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.handover import check, dry_run
from lockd.workflows.steps import Failed, TryAgain
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE

VARIATION = "homo_sapiens_variation_100_38"


@pytest.fixture(autouse=True)
def no_brief_waits(monkeypatch):
    monkeypatch.setattr(connections, "BRIEF_WAIT_S", 0)


@contextmanager
def being_overwritten(database):
    with closing(sqlite3.connect(database.path)) as writer:
        writer.execute("BEGIN EXCLUSIVE")
        yield


def staged_core(site):
    return samples.sqlite(site.folder / "staging" / f"{CORE}.db")


@pytest.mark.parametrize("allowed", [{}, {"allowed_divisions": "vertebrates"}])
def test_variation_database_is_accepted_while_its_core_database_is_being_overwritten(site, allowed):
    site.values |= allowed
    with being_overwritten(staged_core(site)):
        run = site.run(site.source(2, VARIATION))
    site.work(run)
    assert samples.genes(site.target(VARIATION)) == 2


def test_division_that_the_submission_could_not_read_is_checked_by_any_worker(site, monkeypatch):
    monkeypatch.setattr(connections, "BUSY_S", 0)
    site.values["allowed_divisions"] = "plants"
    with being_overwritten(staged_core(site)):
        run = site.run(site.source(2, VARIATION))
        del site.values["allowed_divisions"]
        with pytest.raises(TryAgain, match="is locked"):
            site.work(run)
    reason = f"{VARIATION} belongs to the division vertebrates; this service accepts plants"
    assert dry_run(site.settings, run.spec, threading.Event()).problems == [reason]
    with pytest.raises(Failed, match=reason):
        site.work(run)
    run.die()
    assert site.left() == {f"{CORE}.db"}


def test_source_that_is_being_overwritten_is_accepted_and_checked_by_its_job(site):
    source = site.source(2, schema_version="99")
    with being_overwritten(source):
        run = site.run(source)
    (problem,) = dry_run(site.settings, run.spec, threading.Event()).problems
    assert "has schema_version 99" in problem
    with pytest.raises(Failed, match="has schema_version 99"):
        site.work(run)
    run.die()


def test_variation_database_is_accepted_while_a_table_of_its_core_database_is_locked(site, mariadb, new_name):
    name = new_name()
    core = samples.make(mariadb.with_name(name), 1)
    source = samples.make(mariadb.with_name(name.replace("_core_", "_variation_")), 1)
    given = {
        "src_uri": source.uri,
        "tgt_uri": mariadb.with_name(new_name()).uri,
        "contact": "a@b.org",
        "comment": "new",
    }
    site.values["allowed_divisions"] = "plants"
    with open_session(core) as execute:
        execute("LOCK TABLES meta WRITE")
        assert check(site.settings, given).spec["allowed_divisions"] == ["plants"]
    with open_session(mariadb) as execute:
        execute(f"DROP DATABASE {source.name}")
