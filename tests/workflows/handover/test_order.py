"""Tests that the handover which was submitted last wins, however late an older one comes."""

import os
import random
import re
import shutil
import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from lockd.workflows.databases import Address, fingerprint_of
from lockd.workflows.databases.fingerprinting import of_rows
from lockd.workflows.databases.sqlite import copy as sqlite_copy
from lockd.workflows.handover import order, record_order
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.steps import metadata
from lockd.workflows.jobs import State
from tests.support.eventually import eventually
from tests.support.proxy import Proxy
from tests.support.tiers import mostly_long
from tests.workflows.databases.rich import rows
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Gate
from tests.workflows.handover.stepwise import PLACES, fail, restart, retry, work

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("ORDER_SEEDS", "4"))  # `make suite NAME=handover-order` tries more.


@pytest.fixture
def empty_dispatch_target(service):
    (service.folder / "web").mkdir()
    location = Address.of_location(f"sqlite:///{service.folder}/web/")
    service.settings = replace(service.settings, dispatch={"core": location})


def build(service, assembly, genes, species="danio_rerio"):
    path = service.folder / f"from-{genes}" / f"danio_rerio_core_100_{assembly}.db"
    return samples.sqlite(path, genes=genes, assembly__name=f"v{assembly}", species__production_name=species)


def content(service, folder="staging"):
    """Returns the assembly and the number of genes of each file in a folder."""
    files = sorted((service.folder / folder).iterdir())
    return [(int(file.stem[-1]), samples.genes(Address.of(f"sqlite:///{file}"))) for file in files]


def assert_overtaken(job):
    assert job.state is State.FAILED
    assert "the newer handover second has since" in job.message


def remove_marks(service):
    """Leaves the job database as release 0.11 would have written it."""
    samples.execute(service.folder / "jobs.db", "DELETE FROM lockd_job_labels WHERE job < 0")


@pytest.mark.parametrize("location", ["sqlite:////staging/", "mysql://staging/"])
@pytest.mark.parametrize(
    ("name", "is_shared"),
    [
        ("homo_sapiens_core_100_39", True),
        ("homo_sapiens_core_100_37", False),
        ("homo_sapiens_core_101_38", False),
        ("homo_sapiens_cdna_100_38", False),
        ("copy_38", False),
    ],
)
def test_only_databases_that_can_supersede_each_other_share_a_queue(location, name, is_shared):
    queues = {order.queue_of(Address.parse(location + each)) for each in (samples.CORE, name)}
    assert (len(queues) == 1) is is_shared


@pytest.mark.parametrize("assembly", [1, 2])
@pytest.mark.parametrize(("place", "disturb"), [("datachecks", fail), ("copied", restart), ("metadata", restart)])
def test_late_handover_fails_and_names_the_newer_one_even_if_that_was_deleted(service, assembly, place, disturb):
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, assembly, 5), "second")
    if work(service, "first", place, disturb).state is State.FAILED:
        retry(service, "first")
    assert work(service, "second").state is State.SUCCEEDED
    service.jobs.delete("handover", "second")
    assert_overtaken(work(service, "first"))
    assert content(service) == [(assembly, 5)]


def test_assembly_that_is_overtaken_during_its_copy_is_never_swapped_in(service):
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, 2, 5), "second")
    assert_overtaken(work(service, "first", "copied", partial(work, service, "second")))
    assert not any("restored" in message for message in service.messages("first"))
    assert content(service) == [(2, 5)]


def test_newer_assembly_waits_between_the_check_and_the_record_of_an_older_one(service, monkeypatch):
    gate = Gate(monkeypatch, "finalize")
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, 2, 5), "second")
    with ThreadPoolExecutor() as threads:
        first = threads.submit(work, service, "first")
        eventually(lambda: gate.came)
        second = threads.submit(work, service, "second")
        eventually(lambda: service.job("second").waits_for == ("handover:first",))
        assert service.job("second").step == "metadata"
        gate.opens.set()
    assert first.result().state is State.SUCCEEDED
    assert second.result().state is State.SUCCEEDED
    assert content(service) == [(2, 5)]


@pytest.mark.parametrize(("assembly", "place"), [(1, "events"), (2, "dispatch"), (2, "superseded")])
@pytest.mark.usefixtures("empty_dispatch_target")
def test_retry_does_not_report_success_for_content_that_is_gone(service, assembly, place):
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, assembly, 5), "second")
    work(service, "first", place)
    work(service, "second")
    retry(service, "first")
    assert_overtaken(work(service, "first"))


@pytest.mark.usefixtures("empty_dispatch_target")
def test_late_dispatch_does_not_replace_that_of_a_newer_handover(service):
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, 1, 5), "second")
    work(service, "first", "dispatch", restart)
    work(service, "second")
    assert_overtaken(work(service, "first"))
    assert content(service, "web") == [(1, 5)]


def test_late_handover_is_stopped_although_its_source_has_another_name_and_its_target_is_linked(service):
    (service.folder / "link").symlink_to("staging")
    service.submit(build(service, 1, 3), "first", Address.of(f"sqlite:///{service.folder}/link/copy_1.db"))
    service.submit(build(service, 2, 5), "second", service.target.with_name("copy_1"))
    work(service, "second")
    assert_overtaken(work(service, "first"))
    assert content(service) == [(1, 5)]


def test_late_handover_is_stopped_although_it_reaches_its_target_through_a_tunnel(service, mariadb, new_name):
    target = mariadb.with_name(new_name())
    with Proxy(mariadb.port) as proxy:
        service.submit(samples.make(mariadb.with_name(new_name()), 3), "first", replace(target, port=proxy.port))
        service.submit(samples.make(mariadb.with_name(new_name()), 5), "second", target)
        work(service, "second")
        assert_overtaken(work(service, "first"))
    assert len(rows(target, "SELECT * FROM gene")) == 5


@pytest.fixture
def mounted(service, monkeypatch):
    """Returns a file that has the identity of the service's target, as another mount point or a clone would."""
    monkeypatch.setattr(order, "identity_of", lambda database: database.name)
    return samples.sqlite(service.folder / "web" / f"{samples.CORE}.db", genes=1)


@pytest.mark.parametrize("newer", ["has the same page size", "is converted", "is maintained", "has a mark by rows"])
def test_late_handover_is_stopped_although_its_target_is_under_another_mount_point(
    service, mounted, monkeypatch, newer
):
    if newer == "is converted":
        with closing(sqlite3.connect(mounted.path)) as connection:
            connection.executescript("PRAGMA page_size = 1024; VACUUM; PRAGMA journal_mode = WAL")
    service.submit(service.source(3), "first")
    service.submit(service.source(5), "second", mounted)
    with monkeypatch.context() as patch:
        if newer == "has a mark by rows":  # Releases up to 0.19 left only those.
            patch.setattr(order, "_outline", lambda _run, file: order._rows(fingerprint_of(file, method=of_rows)))
        assert work(service, "second").state is State.SUCCEEDED
    if newer == "is maintained":
        with closing(sqlite3.connect(mounted.path)) as connection:
            connection.executescript("CREATE INDEX names ON gene (stable_id); ANALYZE; VACUUM")
    shutil.copy(mounted.path, service.target.path)
    assert_overtaken(work(service, "first"))


def test_late_handover_under_another_mount_point_succeeds_if_it_has_the_same_content(service, mounted):
    service.submit(service.source(3), "first")
    service.submit(samples.sqlite(service.folder / "other" / f"{samples.CORE}.db", genes=3), "second", mounted)
    assert work(service, "second").state is State.SUCCEEDED
    shutil.copy(mounted.path, service.target.path)
    assert work(service, "first").state is State.SUCCEEDED


@pytest.mark.parametrize("difference", [{"genes": 4}, {"genes": 5, "species__division": "Ensembl"}])
def test_newer_handover_to_a_clone_does_not_stop_an_older_one(service, mounted, monkeypatch, difference):
    monkeypatch.setattr(sqlite_copy, "OUTLINE_ROWS", 2)
    samples.sqlite(service.folder / "staging" / f"{samples.CORE}.db", **difference)
    service.submit(service.source(3), "first")
    service.submit(service.source(5), "second", mounted)
    assert work(service, "second").state is State.SUCCEEDED
    assert work(service, "first").state is State.SUCCEEDED


@pytest.mark.parametrize("newer", ["was rolled back", "has the same source", "has other species"])
def test_late_handover_succeeds_if_it_undoes_nothing(service, newer):
    source = build(service, 1, 3)
    others = {"was rolled back": build(service, 1, 5), "has other species": build(service, 2, 5, "danio_nigra")}
    service.submit(source, "first")
    service.submit(others.get(newer, source), "second")
    work(service, "second", "recorded" if newer == "was rolled back" else "")
    assert work(service, "first").state is State.SUCCEEDED
    assert content(service)[0] == (1, 3)


@pytest.mark.parametrize(("assembly", "place"), [(1, "copy"), (2, "copy"), (2, "superseded")])
def test_late_handover_of_an_earlier_release_leaves_the_newer_database_after_an_upgrade(service, assembly, place):
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, assembly, 5), "second")
    work(service, "second")
    remove_marks(service)
    work(service, "first", place, restart)
    remove_marks(service)
    record_order(service.settings, service.jobs)
    assert_overtaken(work(service, "first"))
    assert (assembly, 5) in content(service)


@pytest.mark.parametrize("seed", mostly_long(range(SEEDS), in_gate=2))
def test_staging_ends_with_the_last_submitted_of_the_handovers_that_succeeded(service, seed):
    """The jobs run in random order, as if no queue held them back."""
    chance = random.Random(seed)
    sources = {(assembly, genes): build(service, assembly, genes) for assembly in (1, 2) for genes in (3, 5)}
    submitted: dict[str, tuple[int, int]] = {}

    def tokens_in(*states):
        found = [token for token in submitted if service.job(token).state in states]
        return chance.sample(found, len(found))

    def act(action):
        if action == "submit":
            token = str(len(submitted))
            submitted[token] = chance.choice(list(sources))
            service.submit(sources[submitted[token]], token)
        elif action == "retry":
            for token in tokens_in(State.FAILED, State.CANCELLED)[:1]:
                retry(service, token)
        else:
            for token in tokens_in(State.QUEUED)[:1]:
                cancel = partial(service.jobs.cancel, "handover", token)
                disturbances: dict[str, Callable[[], object]] = {
                    "fail": fail,
                    "restart": restart,
                    "cancel": cancel,
                    "finish": lambda: None,
                }
                work(service, token, chance.choice(PLACES), disturbances[action])

    for _ in range(2):
        for action in [
            "submit",
            "submit",
            *chance.choices(["submit", "retry", "fail", "restart", "cancel", "finish"], k=8),
        ]:
            act(action)
        for token in tokens_in(State.FAILED, State.CANCELLED):
            if HandoverMemory.of(service.job(token).memory).is_loaded:  # Its target has kept the new content.
                retry(service, token)
        while tokens_in(State.QUEUED):
            act("finish")
        succeeded = sorted(tokens_in(State.SUCCEEDED), key=int)
        assert content(service) == [submitted[token] for token in succeeded[-1:]]
        for token in tokens_in(State.FAILED):
            reason = re.search(r"the test says so|the newer handover (\d+)", service.job(token).message)
            assert reason
            assert reason[1] is None or int(reason[1]) > int(token)


def test_assembly_that_is_overtaken_while_it_waits_to_be_recorded_is_rolled_back(service, monkeypatch):
    lock_assemblies = metadata._lock_assemblies

    def lock_after_the_newer_one(run, plan):
        if run.job_id == "first":
            work(service, "second")
        lock_assemblies(run, plan)

    monkeypatch.setattr(metadata, "_lock_assemblies", lock_after_the_newer_one)
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, 2, 5), "second")
    assert_overtaken(work(service, "first"))
    assert content(service) == [(2, 5)]


def test_late_assembly_does_not_drop_a_newer_one_whose_worker_died_just_after_recording_it(service):
    service.submit(build(service, 1, 3), "first")
    service.submit(build(service, 2, 5), "second")
    work(service, "second", "recorded", restart)
    assert_overtaken(work(service, "first"))
    assert work(service, "second").state is State.SUCCEEDED
    assert content(service) == [(2, 5)]
