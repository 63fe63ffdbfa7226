"""Tests a SQLite swap and its rollback on a disk that fills up. The disk is a tmpfs in a mount namespace."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.external, pytest.mark.linux]

MOUNT = 'mount -t tmpfs -o size=2m small "$0" && exec "$@"'

PROGRAM = """
import itertools, os, shutil, sqlite3, sys
from contextlib import closing
from pathlib import Path

from lockd.workflows import databases
from lockd.workflows.steps import TryAgain
from tests.workflows.handover import samples

disk, journal = Path(sys.argv[1]), sys.argv[2]
source, target = samples.sqlite(disk.parent / "s.db", genes=9000), samples.sqlite(disk / "t.db", genes=5000)
samples.execute(disk / "t.db", f"PRAGMA journal_mode = {journal}")
databases.copy(source, target, "job")
for act, before, after in ((databases.replace, 5000, 9000), (databases.restore, 9000, 5000)):
    for room in itertools.count(0, 32768):
        (disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - room))
        try:
            act(target, "job")
            break
        except TryAgain as error:
            print(error)
        finally:
            (disk / "ballast").unlink()
        is_in_log = journal == "WAL" and any(disk.glob("*-old*"))  # It may be the checkpoint that lacked room.
        assert samples.genes(target) in ((before, after) if is_in_log else (before,))
    assert room
    assert samples.genes(target) == after
    with closing(sqlite3.connect(target.path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
assert os.listdir(disk) == ["t.db"]
"""


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_full_disk_leaves_the_target_whole_until_there_is_room(tmp_path, journal):
    if subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("needs user namespaces")
    (disk := tmp_path / "disk").mkdir()
    command = ["unshare", "-rm", "sh", "-c", MOUNT, disk, sys.executable, "-c", PROGRAM, disk, journal]
    errors = subprocess.check_output(command, text=True).splitlines()
    assert [error for error in errors if "Free some space" not in error] == []
