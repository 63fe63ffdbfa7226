"""Tests that calls to a pipeline that does not answer end, and that they occupy only a few threads meanwhile."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.event import ehive
from lockd.workflows.event.ehive import connections
from lockd.workflows.event.ehive.connections import CALLS_MAX, open_hive
from lockd.workflows.steps import TryAgain
from tests.support.eventually import TIMEOUT_S
from tests.workflows.databases.making import make_empty
from tests.workflows.event.hives import Hive


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """Yields a server that accepts connections, and never sends its greeting."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_S)
        yield listener


def pipeline_at(listener: socket.socket, name: str) -> Address:
    return Address.of(f"mysql://ada@127.0.0.1:{listener.getsockname()[1]}/{name}")


def test_call_times_out_if_the_server_sends_no_greeting(silent, monkeypatch):
    monkeypatch.setattr(connections, "TIMEOUT_S", 0.05)
    with pytest.raises(TryAgain, match="timed out"):
        ehive.check(pipeline_at(silent, "hive"), ["dump_dna"])


def test_call_times_out_if_the_pipelines_tables_stay_locked(mariadb, new_name, monkeypatch):
    hive = Hive(make_empty(mariadb.with_name(new_name())))
    monkeypatch.setattr(connections, "TIMEOUT_S", 0.3)
    with open_session(hive.address) as other:
        other("LOCK TABLES job WRITE")
        with pytest.raises(TryAgain, match="timed out"):
            ehive.add(hive.address, [("dump_dna", {})])
    assert hive.jobs() == {}


def test_call_is_refused_while_earlier_calls_to_its_pipeline_are_stuck(hive, tmp_path, monkeypatch):
    (tmp_path / "other.sqlite").touch()
    other = Hive(Address.of(f"sqlite:///{tmp_path}/other.sqlite"))
    monkeypatch.setattr(connections, "STALLED_AFTER_S", 0.05)
    with ExitStack() as stuck:
        for _ in range(CALLS_MAX):
            stuck.enter_context(open_hive(hive.address))
        with pytest.raises(TryAgain, match="does not answer: 4 earlier calls are still waiting"):
            ehive.check(hive.address, ["dump_dna"])
        ehive.check(other.address, ["dump_dna"])
    ehive.check(hive.address, ["dump_dna"])


def test_pipelines_on_one_silent_server_share_one_limit(silent, monkeypatch):
    monkeypatch.setattr(connections, "STALLED_AFTER_S", 0.05)
    monkeypatch.setattr(connections, "TIMEOUT_S", TIMEOUT_S)
    with ThreadPoolExecutor(CALLS_MAX) as threads, ExitStack() as accepted:
        for number in range(CALLS_MAX):
            threads.submit(ehive.check, pipeline_at(silent, f"hive{number}"), [])
            accepted.enter_context(silent.accept()[0])
        with pytest.raises(TryAgain, match="does not answer"):
            ehive.check(pipeline_at(silent, "another"), [])


@pytest.mark.slow
def test_burst_of_calls_to_a_healthy_pipeline_waits_for_its_turn(hive, monkeypatch):
    monkeypatch.setattr(connections, "STALLED_AFTER_S", TIMEOUT_S)
    with ThreadPoolExecutor(4 * CALLS_MAX) as threads:
        list(threads.map(lambda number: ehive.add(hive.address, [("dump_dna", {"n": number})]), range(4 * CALLS_MAX)))
    assert len(hive.jobs()) == 4 * CALLS_MAX
