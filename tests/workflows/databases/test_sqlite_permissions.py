"""Tests who may use a SQLite source and its target after a copy that is made without root's privileges."""

import json
import os
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing
from functools import partial

import pytest

pytestmark = [pytest.mark.external, pytest.mark.linux]

IS_ROOT = os.geteuid() == 0
TEAM = 4001
OTHER_TEAM = 4002
OTHER_USER = 4003
UNPRIVILEGED = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", f"--groups={TEAM}"] if IS_ROOT else []

RUNNER = """
import contextlib, io, json, sys, traceback

for line in sys.stdin:
    program, *sys.argv[1:] = json.loads(line)
    error = ""
    with contextlib.redirect_stdout(io.StringIO()) as output:
        try:
            exec(program, {})
        except Exception:
            error = traceback.format_exc()
    print(json.dumps([output.getvalue(), error]), flush=True)
"""

HAND_OVER = """
import sys
from lockd.workflows import databases

source, target = (databases.Address.of(f"sqlite:///{path}") for path in sys.argv[1:])
for token in ("first", "second"):
    databases.copy(source, target, token)
    databases.replace(target, token)
    databases.finalize(target, token)
"""

WATCH_JOURNALS = """
import glob, os, sys
from lockd.workflows import databases

def check():
    for found in map(os.stat, glob.glob(target.path + "-*")):
        print(f"{found.st_gid} {found.st_mode & 0o777:o}")

source, target = (databases.Address.of(f"sqlite:///{path}") for path in sys.argv[1:])
databases.copy(source, target, "job")
with databases.connected(target):
    check()
databases.replace(target, "job", check)
"""


def make(path, mode, journal="DELETE"):
    with closing(sqlite3.connect(path)) as connection:
        connection.execute(f"PRAGMA journal_mode = {journal}")
        connection.execute("CREATE TABLE gene (name)")
    path.chmod(mode)
    return path


@pytest.fixture(scope="module")
def run_unprivileged():
    """Yields a function that runs a program and returns its output. All share one process, which imports lockd once."""

    def run(program, *paths):
        assert runner.stdout
        print(json.dumps([program, *map(str, paths)]), file=runner.stdin, flush=True)
        output, error = json.loads(runner.stdout.readline())
        assert not error, error
        return output

    command = [*UNPRIVILEGED, sys.executable, "-c", RUNNER]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as runner:
        yield run
        runner.kill()


@pytest.fixture
def hand_over_twice(run_unprivileged):
    return partial(run_unprivileged, HAND_OVER)


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_first_copy_of_a_read_only_source_is_writable_for_its_owner(tmp_path, hand_over_twice, journal):
    target = tmp_path / "target.db"
    hand_over_twice(make(tmp_path / "source.db", 0o440, journal), target)
    assert stat.S_IMODE(target.stat().st_mode) == 0o640


@pytest.mark.skipif(not IS_ROOT, reason="needs root")
@pytest.mark.parametrize(("owner", "group"), [(0, OTHER_TEAM), (OTHER_USER, TEAM)])
def test_target_keeps_its_owner_group_and_mode(tmp_path, hand_over_twice, owner, group):
    target = make(tmp_path / "target.db", 0o660)
    os.chown(target, owner, group)

    hand_over_twice(make(tmp_path / "source.db", 0o444), target)

    assert target.stat().st_uid == owner
    assert target.stat().st_gid == group
    assert stat.S_IMODE(target.stat().st_mode) == 0o660


@pytest.mark.skipif(not IS_ROOT, reason="needs root")
@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
@pytest.mark.parametrize(("group", "expected"), [(TEAM, f"{TEAM} 660"), (OTHER_TEAM, f"{os.getegid()} 600")])
def test_journals_of_a_target_are_open_to_its_group_and_to_no_other(
    tmp_path, run_unprivileged, journal, group, expected
):
    target = make(tmp_path / "target.db", 0o660, journal)
    os.chown(target, -1, group)
    output = run_unprivileged(WATCH_JOURNALS, make(tmp_path / "source.db", 0o600), target)
    assert set(output.splitlines()) == {expected}


@pytest.mark.parametrize(("mode", "folder_mode"), [(0o444, 0o755), (0o644, 0o555), (0o644, 0o755)])
def test_nothing_is_left_beside_a_source_in_wal_mode(tmp_path, hand_over_twice, mode, folder_mode):
    (folder := tmp_path / "build").mkdir()
    source = make(folder / "source.db", mode, "WAL")
    folder.chmod(folder_mode)
    hand_over_twice(source, tmp_path / "target.db")
    assert list(folder.iterdir()) == [source]


def test_copy_of_a_read_only_source_includes_the_log_of_its_open_writer(tmp_path, hand_over_twice):
    source = make(tmp_path / "source.db", 0o644, "WAL")
    with closing(sqlite3.connect(source, isolation_level=None)) as writer:
        writer.execute("INSERT INTO gene VALUES ('BRCA2')")
        source.chmod(0o444)
        hand_over_twice(source, tmp_path / "target.db")
    with closing(sqlite3.connect(tmp_path / "target.db")) as target:
        assert target.execute("SELECT name FROM gene").fetchall() == [("BRCA2",)]
