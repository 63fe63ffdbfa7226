"""Tests that a database is locked however it is reached, and that cloned servers only cost waiting."""

import os
import threading
from dataclasses import replace

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address, identity, metadata
from lockd.workflows.databases.identity import identity_of, is_same_database
from lockd.workflows.handover import Settings, check
from lockd.workflows.handover.locking import IDENTITY_PREFIX
from lockd.workflows.handover.order import assemblies_lock
from lockd.workflows.handover.workflow import KIND
from lockd.workflows.jobs import State
from lockd.workflows.jobs.worker import job_lock_prefix
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.proxy import Proxy
from tests.workflows.databases.rich import create, rows
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Gate
from tests.workflows.handover.samples import CORE


@pytest.fixture
def tunnel(mariadb):
    with Proxy(mariadb.port) as proxy:
        yield replace(mariadb, port=proxy.port)


@pytest.fixture
def clones(monkeypatch):
    """Gives all folders one identity, as if they were clones of one server."""
    monkeypatch.setattr("lockd.workflows.handover.locking.identity_of", lambda database: f"clone/{database.name}")


def genes(database):
    return rows(database, "SELECT COUNT(*) FROM gene")[0][0]


def filled(database, number_of_genes):
    return create(database, ";".join(samples.statements(number_of_genes, {})) + ";")


def test_identity_lock_lies_under_the_prefix_that_the_service_already_needs():
    assert IDENTITY_PREFIX.startswith(job_lock_prefix(KIND))


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
def test_database_has_one_identity_under_every_address(request, kind):
    database = request.getfixturevalue(kind).with_name("genes")
    with Proxy(database.port) as proxy:
        for other in (replace(database, port=proxy.port), replace(database, host="127.1", name="Genes")):
            assert identity_of(other) == identity_of(database)
            assert is_same_database(other, database)
    assert identity_of(database.with_name("others")) != identity_of(database)


def test_sqlite_identity_survives_a_swap_and_does_not_depend_on_the_path_of_the_folder(tmp_path):
    target = Address.of(f"sqlite:///{tmp_path}/mounted/a.db")
    source = samples.sqlite(tmp_path / "mounted" / "b.db")
    before = identity_of(target)
    databases.copy(source, target, "token")
    databases.replace(target, "token")
    os.rename(tmp_path / "mounted", tmp_path / "elsewhere")
    assert identity_of(Address.of(f"sqlite:///{tmp_path}/elsewhere/A.db")) == before
    assert identity_of(Address.of(f"sqlite:///{tmp_path}/elsewhere/b.db")) != before


def test_handovers_that_reach_one_target_by_different_addresses_never_overlap(
    service, mariadb, tunnel, new_name, monkeypatch
):
    service.workers.start()
    gate, name = Gate(monkeypatch, "finalize"), new_name()
    service.submit(filled(mariadb.with_name(new_name()), 3), "first", mariadb.with_name(name))
    eventually(lambda: gate.came)
    service.submit(filled(mariadb.with_name(new_name()), 5), "second", tunnel.with_name(name))
    eventually(lambda: service.job("second").state is State.WAITING)
    assert service.job("second").waits_for == ("handover:first",)
    assert genes(mariadb.with_name(name)) == 3
    gate.opens.set()
    assert service.ended("first").state is service.ended("second").state is State.SUCCEEDED
    assert genes(mariadb.with_name(name)) == 5


def test_source_is_not_replaced_through_another_address_while_it_is_copied(
    service, mariadb, tunnel, new_name, monkeypatch
):
    service.workers.start()
    gate, source = Gate(monkeypatch, "copy"), filled(mariadb.with_name(new_name()), 3)
    target = mariadb.with_name(new_name())
    service.submit(source, "reader", target)
    eventually(lambda: gate.came)
    service.submit(filled(mariadb.with_name(new_name()), 5), "writer", tunnel.with_name(source.name))
    eventually(lambda: service.job("writer").waits_for == ("handover:reader",))
    gate.opens.set()
    assert service.ended("reader").state is service.ended("writer").state is State.SUCCEEDED
    assert (genes(target), genes(source)) == (3, 5)


def test_clone_of_a_server_is_not_taken_for_the_original(mariadb, mysql57, new_name, tmp_path, monkeypatch):
    monkeypatch.setattr(identity, "_SERVER", "SELECT 'cloned'")
    source = filled(mysql57.with_name(new_name()), 1)
    assert identity_of(source) == identity_of(mariadb.with_name(source.name))
    settings = Settings.of({"staging_uri": mariadb.uri}, tmp_path)
    spec = check(settings, {"src_uri": source.uri, "contact": "ada@example.org", "comment": "new"}).spec
    assert (spec["src_uri"], spec["tgt_uri"]) == (source.uri, mariadb.with_name(source.name).uri)


@pytest.mark.usefixtures("clones")
@pytest.mark.parametrize("is_crossed", [False, True])
@pytest.mark.slow
def test_handovers_between_cloned_servers_do_not_deadlock(service, monkeypatch, is_crossed):
    service.workers.start()
    names = [CORE, "mus_musculus_core_100_39" if is_crossed else CORE] * 2
    together = threading.Barrier(len(names))
    monkeypatch.setattr("lockd.workflows.handover.steps.datachecks.check_source", lambda *_: together.wait(TIMEOUT_S))
    targets = []
    for number, name in enumerate(names):
        source = samples.sqlite(service.folder / f"from-{number}" / f"{name}.db", genes=number + 1)
        (service.folder / f"to-{number}").mkdir()
        targets.append(Address.of(f"sqlite:///{service.folder}/to-{number}/{names[number - 1]}.db"))
        service.submit(source, str(number), targets[-1])
    for number, target in enumerate(targets):
        assert service.ended(str(number)).state is State.SUCCEEDED, service.messages(str(number))
        assert genes(target) == number + 1


@pytest.mark.slow
@pytest.mark.usefixtures("clones")
def test_target_stays_locked_after_a_source_with_the_same_identity_is_released(service, monkeypatch):
    service.workers.start()
    gate = Gate(monkeypatch, "finalize")
    service.submit(service.source(3), "only")
    eventually(lambda: gate.came)
    held = {holder.name: holder.mode.name for holder in service.client.list()}
    gate.opens.set()
    expected = [
        "job:handover:only",
        service.target.resource,
        assemblies_lock(service.target),
        f"{IDENTITY_PREFIX}clone/{CORE}",
    ]
    assert held == dict.fromkeys(expected, "EXCLUSIVE")


@pytest.mark.slow
def test_superseded_database_is_kept_if_it_was_handed_over_again_by_another_address(service, monkeypatch):
    service.workers.start()
    old = service.target.with_name("homo_sapiens_core_100_36")
    source = samples.sqlite(service.folder / "from-old" / f"{old.name}.db")
    service.submit(source, "old")
    assert service.ended("old").state is State.SUCCEEDED
    gate = Gate(monkeypatch, "finalize")
    service.submit(service.source(3), "new")
    eventually(lambda: gate.came)
    metadata.load(service.settings.metadata_store, source, token="by another address", release=100)
    gate.opens.set()
    assert service.ended("new").state is State.SUCCEEDED
    assert databases.exists(old)
    assert any(f"Kept {old}: a later handover" in message for message in service.messages("new"))
