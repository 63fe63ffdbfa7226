"""Tests handovers to SQLite files that other programs are using. `make suite NAME=sqlite-swaps` repeats them."""

import itertools
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address, stalls
from lockd.workflows.databases.sqlite import swap, turns
from lockd.workflows.jobs import State
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.tiers import mostly_long
from tests.workflows.handover import samples, sqlite_users
from tests.workflows.handover.samples import CORE
from tests.workflows.handover.sqlite_users import GENES
from tests.workflows.handover.stepwise import work

pytestmark = pytest.mark.slow

HANDOVERS = 200 if os.environ.get("ALL_SQLITE_SWAPS") else 3
JOURNALS = ["DELETE", "WAL", "TRUNCATE", "PERSIST", "MEMORY", "OFF"]

KILLED = """
import itertools, os, signal, sys
from lockd.workflows import databases
from lockd.workflows.databases.sqlite import live

source, target = (databases.Address.of(f"sqlite:///{path}") for path in sys.argv[1:])
live.STEP_BYTES, live.CACHE_KIB = 32768, 48  # The second step writes to the disk.
for line in sys.stdin:
    if not os.fork():
        checks = itertools.count()
        check = lambda: next(checks) == int(line) and os.kill(os.getpid(), signal.SIGKILL)
        databases.copy(source, target, "job")
        databases.replace(target, "job", check)
        databases.restore(target, "job", check)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
"""


def make(path: Path, label: str, journal: str = "DELETE", page_size: int = 4096) -> Address:
    database = samples.sqlite(path, genes=GENES, label=label)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("ALTER TABLE gene ADD note")
        connection.execute("UPDATE gene SET stable_id = ?, note = hex(randomblob(100))", (label,))
        connection.execute("CREATE INDEX notes ON gene (note)")
        connection.executescript(f"PRAGMA page_size = {page_size}; VACUUM; PRAGMA journal_mode = {journal}")
    return database


def label_of(database: Address) -> str:
    with closing(sqlite3.connect(database.path, timeout=TIMEOUT_S, isolation_level=None)) as connection:
        sqlite_users.read(connection)
    return databases.meta(database, "label")[0]


@contextmanager
def in_use(target: Address, journal: str) -> Iterator[None]:
    command = [sys.executable, "-m", sqlite_users.__name__, target.path, journal]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as users:
        assert users.stdout
        assert users.stdout.readline() == "ready\n"
        yield
        result = json.loads(users.communicate()[0])
    sys.stdout.write(f"{result['counts']}\n")
    assert result["wrong"] == []


@pytest.mark.parametrize("journal", mostly_long(JOURNALS, in_gate=2))
def test_handovers_and_rollbacks_beside_readers_and_writers_never_damage_or_mix_the_target(service, journal):
    target = make(Path(service.target.path), "first", journal)
    shapes = itertools.cycle(itertools.product([4096, 1024, 8192], ["WAL", "DELETE"]))
    with in_use(target, journal):
        for number in range(HANDOVERS):
            page_size, of_source = next(shapes)
            label = f"job-{number}"
            service.submit(make(service.folder / "build" / f"{CORE}.db", label, of_source, page_size), label)
            job = work(service, label)
            assert job.state is State.SUCCEEDED, job.message
            assert label_of(target) == label
            if number % 5 == 0:
                service.submit(make(service.folder / "build" / f"{CORE}.db", "undone", "WAL", 2048), f"{label}-undone")
                assert work(service, f"{label}-undone", "swapped").state is State.FAILED
                assert label_of(target) == label
    assert not list(Path(target.path).parent.glob("*lockd*"))


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_swap_that_is_killed_beside_readers_and_writers_can_be_rolled_back(tmp_path, journal):
    source, target = make(tmp_path / "s.db", "new"), make(tmp_path / "t.db", "former", journal)
    command = [sys.executable, "-c", KILLED, source.path, target.path]
    with (
        in_use(target, journal),
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as killed,
    ):
        assert killed.stdout
        for moment in itertools.count():
            print(moment, file=killed.stdin, flush=True)
            code = int(killed.stdout.readline())
            assert label_of(target) in (("new",) if databases.is_swapped_in(target, "job") else ("former", "new"))
            databases.restore(target, "job")
            assert label_of(target) == "former"
            if code != -signal.SIGKILL:
                break
    assert code == 0
    assert moment > 5


@pytest.mark.parametrize("ending", [State.SUCCEEDED, State.CANCELLED])
def test_handover_says_that_it_waits_for_a_writer_until_that_ends_or_it_is_cancelled(service, monkeypatch, ending):
    monkeypatch.setattr(stalls, "STALLED_AFTER_S", 0)
    monkeypatch.setattr(stalls, "POLL_S", 0.05)
    monkeypatch.setattr(turns, "ATTEMPT_S", 0.05)
    monkeypatch.setattr(turns, "PAUSE_S", 0.05)
    target = make(Path(service.target.path), "former")
    service.submit(make(service.folder / "build" / f"{CORE}.db", "new"), "job")
    with closing(sqlite3.connect(target.path, isolation_level=None)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        service.workers.start()
        eventually(lambda: f"on {target}: another program is using it" in service.job("job").message)
        if ending is State.CANCELLED:
            service.jobs.cancel("handover", "job")
            service.ended("job")
    assert service.ended("job").state is ending
    assert label_of(target) == ("new" if ending is State.SUCCEEDED else "former")
    assert os.listdir(target.location.path) == [f"{CORE}.db"]


@pytest.mark.parametrize("ending", [State.SUCCEEDED, State.CANCELLED])
def test_handover_says_that_a_reader_keeps_the_new_content_out_of_the_file(service, monkeypatch, ending):
    monkeypatch.setattr(stalls, "STALLED_AFTER_S", 0)
    monkeypatch.setattr(stalls, "POLL_S", 0.05)
    monkeypatch.setattr(turns, "ATTEMPT_S", 0.05)
    monkeypatch.setattr(turns, "PAUSE_S", 0.05)
    target = make(Path(service.target.path), "former", "WAL")
    service.submit(make(service.folder / "build" / f"{CORE}.db", "new"), "job")
    with closing(sqlite3.connect(f"file:{target.path}?mode=ro", uri=True)) as reader:
        reader.executescript("BEGIN; SELECT * FROM gene")
        service.workers.start()
        eventually(lambda: "another program is still reading earlier content" in service.job("job").message)
        if ending is State.CANCELLED:
            service.jobs.cancel("handover", "job")
            service.ended("job")
    assert service.ended("job").state is ending
    published = Address.of(f"sqlite:///{shutil.copy(target.path, service.folder / 'published.db')}")
    assert label_of(published) == label_of(target) == ("new" if ending is State.SUCCEEDED else "former")


def test_superseded_database_that_is_in_use_is_kept_with_a_warning(site, monkeypatch):
    monkeypatch.setattr(turns, "ATTEMPT_S", 0)
    monkeypatch.setattr(swap, "DROP_WAIT_S", 0)
    site.work(site.run(site.source(3, "mus_musculus_core_100_38")))
    old = site.target("mus_musculus_core_100_38")
    run = site.run(site.source(4, "mus_musculus_core_100_39"), "job-2")
    with closing(sqlite3.connect(old.path)) as other:
        other.executescript("PRAGMA journal_mode = WAL; SELECT * FROM gene")
        site.work(run)
    assert samples.genes(old) == 3
    assert ("WARN", f"Kept {old}: another program is using it. Delete it once that has closed it") in run.reports


@pytest.mark.parametrize("size", [5000, 20_480])
def test_handover_replaces_a_target_that_was_cut_short(service, size):
    target = make(Path(service.target.path), "former")
    os.truncate(target.path, size)
    service.submit(make(service.folder / "build" / f"{CORE}.db", "new"), "job")
    job = work(service, "job")
    assert job.state is State.SUCCEEDED, job.message
    assert label_of(target) == "new"
