"""Tests that cancelling a handover ends whatever it is waiting for, and frees its locks."""

import json
import socket
import threading

import pytest

from lockd.workflows import databases
from lockd.workflows.databases.datachecks import Datacheck, problems
from lockd.workflows.databases.interruption import interrupting
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.mysql.rows import RowCopier
from lockd.workflows.handover import Settings, build_workflow, check, ensembl_services
from lockd.workflows.jobs import Database, Jobs, State, WorkerPool
from lockd.workflows.settings import CommonSettings
from lockd.workflows.steps import Stopped, TryAgain
from tests.support.eventually import eventually
from tests.workflows.databases.rich import create, described, rows
from tests.workflows.handover import samples

GENES = ";".join(samples.statements(3, {})) + ";"
ENDLESS = "SELECT gene_id FROM gene WHERE SLEEP(3000)"


def request_for(source, target):
    return {"src_uri": source.uri, "tgt_uri": target.uri, "contact": "ada@example.org", "comment": "new", "token": "h"}


def is_running(server, text):
    others = rows(server, "SELECT INFO FROM information_schema.PROCESSLIST")
    return any(str(statement or "").startswith(text) for (statement,) in others)


@pytest.fixture
def cancel_during(tmp_path, lockd_client):
    """Returns a function that starts a handover, cancels it during a statement, and checks that both end."""

    def cancel_during(statement, source, target, **values):
        settings, jobs = Settings.of(values, tmp_path), Jobs(Database(f"sqlite:///{tmp_path}/jobs.db"))
        common = CommonSettings(jobs_uri="")
        workers = WorkerPool(jobs, build_workflow(settings), common, prepare_report=lambda _job, report: report)
        workers.start()
        try:
            jobs.submit("handover", check(settings, request_for(source, target)))
            eventually(lambda: is_running(source.location, statement))
            jobs.cancel("handover", "h")
            eventually(lambda: jobs.get("handover", "h").state is State.CANCELLED)
            eventually(lambda: not is_running(source.location, statement))
            eventually(lambda: not list(lockd_client.list()))
            assert jobs.get("handover", "h").message == f"Handover cancelled. It has left {target} as it was."
            assert rows(source.location, f"SHOW DATABASES LIKE '{target.name}_lockd%%'") == []
        finally:
            workers.stop()
            jobs.database.close()

    return cancel_during


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
def test_cancel_ends_the_query_of_a_datacheck(request, kind, new_name, tmp_path, cancel_during):
    server, file = request.getfixturevalue(kind), tmp_path / "checks.yml"
    file.write_text(json.dumps([{"name": "Endless", "expects": "it ends", "no_rows": ENDLESS}]))
    cancel_during(ENDLESS, create(server.with_name(new_name()), GENES), server.with_name(new_name()), dc_uri=str(file))


def test_cancel_ends_a_copy_that_waits_for_the_source(mysql57, new_name, cancel_during, monkeypatch):
    source, copy = create(mysql57.with_name(new_name()), GENES), RowCopier.copy
    with open_session(source) as writer:

        def copy_while_locked(copier, execute, group):
            if genes := [table for table in group if table.name == "gene"]:
                writer("LOCK TABLES gene WRITE")
                copy(copier, execute, genes)

        monkeypatch.setattr(RowCopier, "copy", copy_while_locked)
        cancel_during("SELECT IFNULL", source, mysql57.with_name(new_name()))


@pytest.mark.parametrize(
    ("statement", "objects"),
    [
        ("RENAME TABLE", "CREATE VIEW genes AS SELECT * FROM gene;"),
        ("LOCK TABLES", "CREATE TRIGGER g BEFORE INSERT ON gene FOR EACH ROW SET NEW.stable_id = '';"),
    ],
)
def test_cancel_interrupts_a_table_swap_that_waits_for_a_reader(
    mariadb, new_name, cancel_during, monkeypatch, statement, objects
):
    for name in ("TABLE_WAIT_S", "STATEMENT_WAIT_S"):
        monkeypatch.setattr(databases.mysql.exclusive, name, 3000)
    source, target = (
        create(mariadb.with_name(new_name()), GENES),
        create(mariadb.with_name(new_name()), GENES + objects),
    )
    before = described(target)
    with open_session(target) as reader:
        reader("BEGIN")
        reader("SELECT * FROM gene")
        cancel_during(statement, source, target)
    assert described(target) == before


def test_database_drop_that_waits_for_a_reader_can_be_interrupted(mariadb, new_name):
    superseded = create(mariadb.with_name(new_name()), GENES)
    with open_session(superseded) as reader:
        reader("LOCK TABLES gene READ")
        with interrupting(lambda: True), pytest.raises(TryAgain):
            databases.drop(superseded)
    assert databases.tables(superseded) == ["gene", "meta"]


def test_cancelling_a_handover_interrupts_a_running_sqlite_datacheck_query(tmp_path):
    query = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n WHERE i < 0"
    asked = threading.Event()

    def stop():
        if asked.is_set():
            raise Stopped

    def is_cancelled():
        asked.set()
        return True

    with interrupting(is_cancelled), pytest.raises(Stopped):
        problems(samples.sqlite(tmp_path / "a.db"), [Datacheck(name="A", expects="b", no_rows=query)], [], stop)


@pytest.mark.slow
def test_request_to_an_unresponsive_ensembl_service_can_be_interrupted(monkeypatch):
    monkeypatch.setattr("lockd.workflows.http_client.RESPONSE_S", 3000)
    with socket.create_server(("127.0.0.1", 0)) as silent, interrupting(lambda: True), pytest.raises(TryAgain):
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/jobs"
        ensembl_services.call(ensembl_services.Service("the service", url), "GET", url)
