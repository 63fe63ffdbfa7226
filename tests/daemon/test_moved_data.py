"""Tests that a node reports a data directory that its writes no longer reach, and no other."""

import errno
import json
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from structlog.testing import capture_logs

from lockd.cli import main
from lockd.metrics.disk import DisplacementWarning
from lockd.persistence import leveldb
from lockd.persistence.leveldb import LevelStore
from lockd.persistence.open_store import open_store
from tests.support.cluster import running
from tests.support.eventually import eventually

REPORT = "the data directory was deleted, moved or replaced"


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "parent" / "data"


@pytest.fixture
def store(data_dir: Path) -> Iterator[LevelStore]:
    with closing(open_store(data_dir / "store", node_id=1)) as store:
        yield store


@pytest.fixture
def warning(data_dir: Path, store: LevelStore) -> DisplacementWarning:
    return DisplacementWarning(data_dir, store.is_displaced)


def logged(warning: DisplacementWarning) -> list[tuple[str, str]]:
    """Polls twice, and returns the level and the first clause of each line that was logged."""
    with capture_logs() as logs:
        warning.poll()
        warning.poll()
    return [(line["log_level"], line["event"].partition(":")[0]) for line in logs]


def rename(folder: Path) -> Path:
    return folder.rename(folder.with_name("renamed"))


def rename_and_link(folder: Path) -> None:
    folder.symlink_to(rename(folder))


def move_to_another_disk_and_link(folder: Path) -> None:
    """Does what `mv` does between file systems, and leaves a symbolic link behind."""
    copy = shutil.copytree(folder, folder.with_name("copy"))
    shutil.rmtree(folder)
    folder.symlink_to(copy)


def replace_with_a_copy(folder: Path) -> None:
    shutil.copytree(rename(folder), folder)


def replace_each_file(folder: Path) -> None:
    """Does what rsync does, and so keeps the directories."""
    for file in list(filter(Path.is_file, folder.rglob("*"))):
        shutil.copy(file, folder / "copy")
        (folder / "copy").rename(file)


def replace_with_a_file(folder: Path) -> None:
    rename(folder)
    folder.touch()


@pytest.mark.parametrize("folder", ["parent", "parent/data", "parent/data/store"])
@pytest.mark.parametrize(
    "change",
    [shutil.rmtree, rename, move_to_another_disk_and_link, replace_with_a_copy, replace_each_file, replace_with_a_file],
)
def test_displaced_data_is_reported_once(warning, tmp_path, folder: str, change: Callable[[Path], object]):
    change(tmp_path / folder)
    assert logged(warning) == [("error", REPORT)]


def test_deletion_of_leveldbs_current_file_is_reported(warning, data_dir):
    (data_dir / "store" / "CURRENT").unlink()
    assert logged(warning) == [("error", REPORT)]


@pytest.mark.parametrize("folder", ["parent", "parent/data", "parent/data/store"])
def test_link_to_the_same_directory_is_not_reported(warning, tmp_path, folder: str):
    rename_and_link(tmp_path / folder)
    assert logged(warning) == []


def test_renamed_parent_of_a_relative_data_directory_is_not_reported(tmp_path, monkeypatch):
    (tmp_path / "parent").mkdir()
    monkeypatch.chdir(tmp_path / "parent")
    with closing(open_store(Path("data/store"), node_id=1)) as store:
        rename(tmp_path / "parent")
        assert logged(DisplacementWarning(Path("data"), store.is_displaced)) == []


async def test_reopening_of_the_store_is_not_reported(warning, store, monkeypatch):
    reopenings = Mock(wraps=leveldb.open_database)
    monkeypatch.setattr(leveldb, "open_database", reopenings)
    store.will_reopen = True
    await store.write({b"a": b"1"})
    assert reopenings.called
    assert logged(warning) == []


def test_failing_disk_is_not_reported_as_moved(warning, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        assert logged(warning) == []


def test_data_that_returns_is_announced_and_watched_again(warning, data_dir):
    renamed = rename(data_dir)
    assert logged(warning) == [("error", REPORT)]
    renamed.rename(data_dir)
    assert logged(warning) == [("info", "the data directory is back in place")]
    replace_with_a_copy(data_dir)
    assert logged(warning) == [("error", REPORT)]


@pytest.mark.slow
def test_node_reports_that_its_data_was_moved_and_keeps_serving(tmp_path):
    with running(tmp_path, 1) as cluster:
        move_to_another_disk_and_link(cluster.nodes[1].data)
        cluster.wait_for_log(1, REPORT)
        with cluster.client() as client:
            assert client.Lock("after")


@pytest.mark.slow
def test_doctor_reports_a_moved_data_directory_until_it_is_back(tmp_path):
    with running(tmp_path, 1) as cluster, cluster.client() as client:
        data = cluster.nodes[1].data
        renamed = rename(data)
        eventually(lambda: client.status().warnings)
        result = CliRunner().invoke(main, ["doctor", "--json", "--endpoint", cluster.nodes[1].endpoint])
        assert result.exit_code == 1
        [finding] = [each for each in json.loads(result.stdout)["findings"] if "data directory of" in each["what"]]
        assert finding["about"] == "disks"
        assert finding["what"].endswith(f"node 1 was deleted, moved or replaced, so its writes no longer reach {data}")
        assert finding["do"].startswith("Run `lockd backup` now")
        assert not client.status().problems  # Those make clients doubt a node, and `lockd status --wait` fail.

        renamed.rename(data)
        eventually(lambda: not client.status().warnings)
