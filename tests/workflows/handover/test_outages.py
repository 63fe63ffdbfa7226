"""Tests that a handover outlasts a server that is not ready, and explains a connection that a proxy has closed."""

import time
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pymysql
import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address, kill_switch
from lockd.workflows.databases.connections import translate_error
from lockd.workflows.databases.mysql import omissions
from lockd.workflows.databases.mysql.connection import first_column, open_session
from lockd.workflows.handover import build_workflow
from lockd.workflows.jobs import State
from lockd.workflows.steps import Failed, TryAgain
from tests.support.proxy import Proxy
from tests.workflows.galera import one_member
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.stepwise import work
from tests.workflows.inline import InlineWorker


@pytest.fixture(scope="module")
def member():
    with one_member() as address:
        yield address


def reject_queries(member, value):
    """Makes a Galera member answer with error 1047, as it does without a quorum, or stop doing so."""
    with closing(pymysql.connect(host=member.host, port=member.port, user="root")) as connection:
        connection.query(f"SET GLOBAL wsrep_reject_queries = {value}")


@pytest.mark.parametrize(("step", "ending"), [("copy", State.SUCCEEDED), ("undo", State.FAILED)])
def test_step_is_retried_while_a_galera_member_is_not_ready(
    service, mariadb, member, new_name, monkeypatch, step, ending
):
    copy = databases.copy

    def copy_and_lose_the_quorum(*arguments, **options):
        monkeypatch.setattr(databases, "copy", copy)
        copy(*arguments, **options)
        reject_queries(member, "ALL")
        if ending is State.FAILED:
            raise Failed("the test says so")

    monkeypatch.setattr(databases, "copy", copy_and_lose_the_quorum)
    # A kill switch that the server refuses would wait for the rest of the lease.
    monkeypatch.setattr(kill_switch, "time", Mock(monotonic=time.monotonic))
    service.submit(samples.make(mariadb.with_name(new_name()), 3), "h", member.with_name(new_name()))
    worker = InlineWorker(service.jobs, service.client)
    try:
        worker.work(build_workflow(service.settings), "h", lambda: reject_queries(member, "NONE"), outage_max=3600)
    finally:
        reject_queries(member, "NONE")

    [waiting] = worker.waiting
    assert waiting.message.startswith(f"Retrying {step}: ")
    assert "the server is not ready" in waiting.message
    assert service.job("h").state is ending
    with open_session(member) as execute:
        assert first_column(execute, "SHOW DATABASES LIKE '%lockd%'") == []


def test_mysql_in_offline_mode_counts_as_an_outage(mysql8):
    with open_session(mysql8) as execute:
        execute("CREATE USER IF NOT EXISTS ordinary@'127.0.0.1'")
        execute("SET GLOBAL offline_mode = ON")
        try:
            with pytest.raises(TryAgain, match="offline mode"):
                databases.exists(replace(mysql8, user="ordinary").with_name("x"))
        finally:
            execute("SET GLOBAL offline_mode = OFF")


def test_server_that_is_not_ready_is_not_taken_for_a_missing_privilege():
    execute = Mock(side_effect=[[("10.11.6-MariaDB",)], pymysql.err.OperationalError(1047, "Unknown command")])
    with pytest.raises(pymysql.err.OperationalError):
        omissions.grant_to_read_routines(execute, Mock())


@pytest.mark.parametrize("statement", [b"COUNT(*), SUM", b"gene_id < 1", b"ENABLE KEYS"])
def test_connection_that_is_closed_during_a_long_statement_is_blamed_on_a_possible_idle_timeout(
    tmp_path, lockd_client, mariadb, new_name, statement
):
    checks = tmp_path / "checks.yml"
    checks.write_text("- {name: Ids, expects: ids are positive, no_rows: SELECT * FROM gene WHERE gene_id < 1}")
    source = samples.make(mariadb.with_name(new_name()), 3)
    with open_session(source) as execute:
        execute("CREATE TABLE exon (id INT, KEY (id)) ENGINE=MyISAM SELECT seq AS id FROM seq_1_to_2000")
    service = Service(tmp_path, lockd_client, dc_uri=str(checks))
    with closing(service.jobs.database), Proxy(mariadb.port) as proxy:
        proxy.lose_reply(lambda request: statement in request)
        server = replace(mariadb, port=proxy.port)
        service.submit(server.with_name(source.name), "h", server.with_name(new_name()))
        assert "the idle timeout of a proxy or firewall may be too short" in work(service, "h").message


def test_write_to_a_closed_connection_is_blamed_on_a_possible_idle_timeout():
    gone = pymysql.err.OperationalError(2006, "MySQL server has gone away")
    assert "idle timeout" in str(translate_error(Address.of("mysql://db.invalid/x"), gone))


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        (
            "Error while appending streaming replication fragment(provider status: Not connected to Primary Component)",
            TryAgain,
        ),
        ("wsrep_max_ws_rows exceeded", Failed),
    ],
)
def test_failed_commit_is_retried_only_if_the_quorum_was_lost(message, kind):
    error = pymysql.err.OperationalError(1180, message)
    assert isinstance(translate_error(Address.of("mysql://db.invalid/x"), error), kind)
