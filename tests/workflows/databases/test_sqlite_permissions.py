"""Tests the group and the mode of a SQLite copy that is made without root's privileges."""

import os
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing

import pytest

pytestmark = [pytest.mark.external, pytest.mark.linux]

IS_ROOT = os.geteuid() == 0
TEAM = 4001
OTHER_TEAM = 4002
UNPRIVILEGED = ["setpriv", "--bounding-set=-all", "--inh-caps=-all", f"--groups={TEAM}"] if IS_ROOT else []

HAND_OVER = """
import sys
from lockd.workflows import databases

source, target = (databases.Address.of(f"sqlite:///{path}") for path in sys.argv[1:])
for token in ("first", "second"):
    databases.copy(source, target, token)
    databases.replace(target, token)
    databases.finalize(target, token)
"""


def make(path, mode, journal="DELETE"):
    with closing(sqlite3.connect(path)) as connection:
        connection.execute(f"PRAGMA journal_mode = {journal}")
        connection.execute("CREATE TABLE gene (name)")
    path.chmod(mode)
    return path


def hand_over_twice(source, target):
    subprocess.run([*UNPRIVILEGED, sys.executable, "-c", HAND_OVER, source, target], check=True)


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_first_copy_of_a_read_only_source_is_writable_for_its_owner(tmp_path, journal):
    target = tmp_path / "target.db"
    hand_over_twice(make(tmp_path / "source.db", 0o440, journal), target)
    assert stat.S_IMODE(target.stat().st_mode) == 0o640


@pytest.mark.skipif(not IS_ROOT, reason="needs root")
@pytest.mark.parametrize(("group", "expected"), [(TEAM, TEAM), (OTHER_TEAM, os.getegid())])
def test_target_keeps_its_mode_and_any_group_that_the_service_is_in(tmp_path, group, expected):
    target = make(tmp_path / "target.db", 0o660)
    os.chown(target, -1, group)

    hand_over_twice(make(tmp_path / "source.db", 0o444), target)

    assert target.stat().st_gid == expected
    assert stat.S_IMODE(target.stat().st_mode) == 0o660
