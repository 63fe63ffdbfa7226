"""Tests what `lockd backup` and `lockd restore` refuse, which files they leave behind, and what they print."""

import json
import shlex
import time
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from lockd.cli import main
from lockd.cli.output import terminal
from lockd.config import ConfigError, Flags
from lockd.config.load import load_to_serve
from lockd.persistence.errors import StoreFailed
from lockd.persistence.leveldb import LevelStore
from lockd.persistence.open_store import open_store
from lockd.raft.snapshot import load_state
from tests.cli.backups import with_head
from tests.cli.command import ROOT, run
from tests.client.fake_node import FakeNode
from tests.support.backups import read

SAMPLE = ROOT / "tests" / "compatibility" / "backups" / "0.3.backup"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


def restore(data: Path, *options: str, file: Path = SAMPLE) -> tuple[int, str, str]:
    result = run(None, "restore", str(file), "--data-dir", str(data), *options)
    return result.exit_code, result.stdout, result.stderr


def test_restore_creates_a_usable_data_directory(data: Path):
    code, said, _ = restore(data, "-o", "json")
    assert code == 0
    made = json.loads(said)
    assert made["grace_ms"] == 24 * 3_600_000
    assert made["first_token"] > 10**9
    store = open_store(data / "store", node_id=1)
    assert len(list(store.scan(b"s/h"))) == made["backup"]["locks"]
    store.close()
    assert [each.name for each in data.iterdir()] == ["store"]


def test_restore_shows_its_progress_on_a_terminal(data: Path, monkeypatch):
    monkeypatch.setattr(terminal, "is_terminal", lambda _: True)
    code, _, shown = restore(data, "--grace", "0")
    assert code == 0
    assert "checking records" in shown
    assert "writing records" in shown


def test_restore_writes_every_record_if_it_takes_several_batches(data: Path, monkeypatch):
    monkeypatch.setattr("lockd.backup.restore.BATCH_RECORDS", 3)
    assert restore(data)[0] == 0
    with closing(open_store(data / "store", node_id=1)) as store:
        assert load_state(store).holds == read(SAMPLE.read_bytes()).state.holds


@pytest.mark.parametrize("options", [(), ("-o", "json"), ("--cluster", "cluster.yml")])
def test_restore_to_the_default_directory_warns_and_prints_the_command_that_reads_it(tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "my data"))
    Path("cluster.yml").write_text("nodes: [{id: 1, host: 127.0.0.1}]")
    result = run(None, "restore", str(SAMPLE), *options)
    assert result.exit_code == 0
    warning, command, *_ = result.stderr.splitlines()
    assert warning.startswith("lockd: warning:")
    assert command.startswith("  lockd serve ")
    assert Path(shlex.split(command)[-1], "store").is_dir()


@pytest.mark.parametrize("options", [("--data-dir", "data"), ("--cluster", "cluster.yml")])
def test_restore_to_a_named_directory_does_not_warn(tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    Path("cluster.yml").write_text("nodes: [{id: 1, host: 127.0.0.1}]\ndata_dir: data")
    result = run(None, "restore", str(SAMPLE), *options)
    assert result.exit_code == 0
    assert not result.stderr


def test_restore_prints_next_steps(data: Path):
    code, said, _ = restore(data, "--grace", "0")
    assert code == 0
    assert "start the node" in said
    assert "no grace period" in said


@pytest.mark.parametrize(("ttl_max_h", "grace_h"), [(72, 72), (1, 12)], ids=["the limit", "a longer TTL in the backup"])
def test_default_grace_period_is_the_longest_possible_ttl(data: Path, tmp_path: Path, ttl_max_h: int, grace_h: int):
    file = tmp_path / "cluster.yml"
    file.write_text(f"nodes: [{{id: 1, host: 127.0.0.1}}]\nlimits: {{ttl_max_ms: {ttl_max_h * 3_600_000}}}\n")
    code, said, why = restore(data, "--cluster", str(file), "-o", "json")
    assert (code, json.loads(said)["grace_ms"]) == (0, grace_h * 3_600_000)
    assert "lockd grace --end" in why


def test_default_grace_period_covers_a_higher_limit_of_the_old_cluster(data: Path, tmp_path: Path):
    file = tmp_path / "backup"
    file.write_bytes(b"".join(with_head(ttl_max_ms=7 * 86_400_000)))
    assert json.loads(restore(data, "-o", "json", file=file)[1])["grace_ms"] == 7 * 86_400_000


@pytest.mark.parametrize("restores_with_flag", [True, False])
def test_node_refuses_to_start_empty_next_to_a_restored_store(data: Path, tmp_path: Path, restores_with_flag: bool):
    file = tmp_path / "cluster.yml"
    file.write_text(f"nodes: [{{id: 1, host: 127.0.0.1}}]\ndata_dir: {data}\n")
    flag = ("--data-dir", str(data)) if restores_with_flag else ()
    assert run(None, "restore", str(SAMPLE), "--cluster", str(file), *flag).exit_code == 0
    right, wrong = (data, None) if restores_with_flag else (None, data)
    with pytest.raises(ConfigError, match="has no data, but"):
        load_to_serve(Flags(cluster=file, data_dir=wrong))
    load_to_serve(Flags(cluster=file, data_dir=right))


def test_restore_says_how_long_the_cluster_waits_and_why_and_how_to_shorten_that(data: Path):
    said = " ".join(restore(data)[1].split())
    assert all(part in said for part in ("nothing for 1d00h", "acquired after the backup", "`lockd grace --end`"))


@pytest.mark.parametrize(("typed", "grace_ms"), [("\n", 86_400_000), ("0\n", 0), ("soon\n10m\n", 600_000)])
def test_restore_on_a_terminal_asks_for_the_grace_period(data: Path, monkeypatch, typed: str, grace_ms: int):
    monkeypatch.setattr(terminal, "is_terminal", lambda _: True)
    result = CliRunner().invoke(main, ["restore", str(SAMPLE), "--data-dir", str(data), "-o", "json"], input=typed)
    assert "Grace period [1d00h]" in result.stderr
    assert f'"grace_ms": {grace_ms},' in result.stdout


def test_restore_refuses_an_existing_data_directory_and_leaves_it_unchanged(data: Path):
    assert restore(data)[0] == 0
    before = {path: path.stat().st_mtime_ns for path in data.rglob("*")}
    code, _, why = restore(data)
    assert code == 74, why
    assert str(data) in why
    assert "is not empty: it contains a node's data" in why
    assert {path: path.stat().st_mtime_ns for path in data.rglob("*")} == before


def test_restore_refuses_a_directory_with_unrelated_files(data: Path):
    data.mkdir()
    (data / "notes.txt").write_text("mine")
    code, _, why = restore(data)
    assert code == 74, why
    assert "it contains notes.txt" in why
    (data / "notes.txt").unlink()
    (data / "lost+found").mkdir()
    (data / ".restoring-abc").mkdir()
    assert restore(data)[0] == 0
    assert sorted(each.name for each in data.iterdir()) == ["lost+found", "store"]


def test_failed_restore_leaves_the_directory_empty(data: Path, monkeypatch: pytest.MonkeyPatch):
    def full(*_: object, **__: object) -> None:
        raise StoreFailed(data, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(LevelStore, "_commit", full)
        code, _, why = restore(data)
    assert code == 74, why
    assert "No space left" in why
    assert list(data.iterdir()) == []
    assert restore(data)[0] == 0


def test_restore_refuses_a_truncated_backup_and_names_the_file(data: Path, tmp_path: Path):
    damaged = tmp_path / "damaged.backup"
    damaged.write_bytes(SAMPLE.read_bytes()[:-200])
    for options in ((), ("--check",)):
        code, _, why = restore(data, *options, file=damaged)
        assert code == 65, why
        assert "damaged.backup is cut short" in why
        assert not data.exists()


def test_restore_refuses_if_the_clock_is_earlier_than_the_backup(data: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(time, "time", lambda: 1.0)
    code, _, why = restore(data)
    assert code == 65, why
    assert "Set the clock first" in why
    assert not data.exists()


def test_restore_can_omit_access_tokens(data: Path):
    assert read(SAMPLE.read_bytes()).header.tokens == 1
    assert restore(data, "--without-tokens")[0] == 0
    store = open_store(data / "store", node_id=1)
    assert list(store.scan(b"s/c")) == []
    store.close()


def test_failed_backup_keeps_the_previous_file(node: FakeNode, tmp_path: Path):
    file = tmp_path / "kept"
    file.write_text("of yesterday")
    result = run(None, "backup", str(file))
    assert result.exit_code == 69
    assert [(each.name, each.read_text()) for each in tmp_path.iterdir()] == [("kept", "of yesterday")]
    result = run(node, "backup", str(tmp_path / "no" / "such" / "folder"))
    assert result.exit_code == 74, result.stderr
    assert "folder cannot be written: No such file" in result.stderr
