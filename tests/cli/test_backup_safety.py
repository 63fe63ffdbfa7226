"""Tests which node `lockd backup` reads from, where it writes, and what `lockd restore` accepts as input."""

import errno
import gzip
import io
import json
import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest
from click.testing import CliRunner, Result

from lockd.backup.format import BadBackup, read_file
from lockd.cli import main
from lockd.cli.output import terminal
from lockd_client.proto import lockd_pb2 as pb
from tests.cli.backups import SAMPLE, Node, with_head
from tests.cli.command import NOWHERE, Process, run
from tests.cli.shell import Shell
from tests.client.fake_node import Fail
from tests.support.backups import read
from tests.support.eventually import TIMEOUT_S
from tests.support.examples import blocks
from tests.support.syncs import Sync, record_syncs, sync_of


@pytest.fixture
def node() -> Iterator[Node]:
    with Node() as node:
        yield node


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Returns the path of an existing, older backup."""
    (tmp_path / "lockd.backup").write_bytes(b"yesterday")
    return tmp_path / "lockd.backup"


def backup(nodes: list[Node | str], file: Path | str, *options: str) -> Result:
    endpoints = ",".join(each if isinstance(each, str) else each.endpoint for each in nodes)
    return run(endpoints, "backup", str(file), *options)


def contents(folder: Path) -> list[bytes]:
    return sorted(each.read_bytes() for each in folder.iterdir())


# ---- which node


@pytest.mark.usefixtures("prompt_responses")
def test_backup_prefers_a_node_that_can_reach_the_leader(file: Path):
    """Node 2 was cut off a moment ago, and still names a leader."""
    with Node(1, leader_id=0) as cut_off, Node(2, is_complete=False) as unaware, Node(3) as good:
        result = backup([NOWHERE, cut_off, unaware, good], file)
    assert (result.exit_code, result.stderr, contents(file.parent)) == (0, "", [good.backup])
    assert cut_off.calls(pb.BackupRequest) == []


def test_backup_without_a_leader_saves_the_newest_data_and_keeps_all_previous_backups(file: Path):
    with Node(1, leader_id=0, index=5) as behind, Node(2, leader_id=0, index=9) as ahead:
        kept = []
        for _ in range(3):
            os.utime(file, (0, 0))
            result = backup([behind, ahead], file, "-o", "json")
            assert result.exit_code == 75
            kept.append(Path(json.loads(result.stdout)["kept"]))
            assert "may lack the cluster's latest changes" in result.stderr
            assert f"kept as {kept[-1]}" in result.stderr
    assert kept[0].name == "lockd.backup.kept-19700101T000000Z"
    assert [each.read_bytes() for each in (*kept, file)] == [b"yesterday", *[ahead.backup] * 3]


def test_backup_without_a_leader_keeps_the_previous_backup_if_hard_links_are_unsupported(
    file: Path, monkeypatch: pytest.MonkeyPatch
):
    def unsupported(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "link", unsupported)
    with Node(leader_id=0) as node:
        assert backup([node], file).exit_code == 75
    assert contents(file.parent) == [node.backup, b"yesterday"]


@pytest.mark.parametrize(("options", "code"), [((), 75), (("--allow-incomplete",), 0)])
def test_incomplete_backup_is_written_with_a_warning_and_succeeds_only_if_allowed(options: tuple[str, ...], code: int):
    with Node(leader_id=0) as node:
        result = backup([node], "-", *options)
    assert (result.exit_code, result.stdout_bytes) == (code, node.backup)
    assert "warning: no node reached a leader" in result.stderr


def test_backup_refused_by_a_healthy_node_does_not_fall_back_to_a_partitioned_node(node: Node, file: Path):
    node.before.append(Fail(grpc.StatusCode.RESOURCE_EXHAUSTED, "LIMIT_REACHED", "two backups are running"))
    with Node(2, leader_id=0) as cut_off:
        result = backup([cut_off, node], file)
    assert (result.exit_code, contents(file.parent)) == (69, [b"yesterday"])
    assert "two backups are running" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("steps", ["before_status", "before"])
def test_backup_skips_a_hung_node(node: Node, file: Path, steps: str):
    getattr(node, steps).append(node.hang)
    with Node(2) as good:
        result = backup([node, good], file, "--timeout", "3")
    assert (result.exit_code, file.read_bytes()) == (0, good.backup)


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "code"), [("before_status", 69), ("before", 69), ("after", 70)])
def test_backup_from_a_hung_node_times_out_and_keeps_the_previous_backup(node: Node, file: Path, steps: str, code: int):
    getattr(node, steps).append(node.hang)
    result = backup([node], file, "--timeout", "2" if steps == "after" else "0.3")
    assert (result.exit_code, contents(file.parent)) == (code, [b"yesterday"])
    assert "no answer" in result.stderr


@pytest.mark.parametrize(("parts", "why"), [([0, 1], "cut short"), ([0, 1, 1, 2], "checksum"), ([], "empty")])
def test_a_backup_that_arrives_damaged_replaces_nothing(node: Node, file: Path, parts: list[int], why: str):
    node.parts = [node.parts[each] for each in parts]
    result = backup([node], file)
    assert result.exit_code == 70, result.stderr
    assert why in result.stderr
    assert contents(file.parent) == [b"yesterday"]


# ---- where it goes


@pytest.mark.parametrize(
    ("previous", "warning"),
    [
        ({"cluster_id": "00000000000000ab"}, "the previous backup is of cluster 00000000000000ab, but this one is of"),
        ({"index": 18}, "the previous backup has later changes"),
        ({"last_token": 10**9}, "the previous backup has later changes"),
    ],
)
def test_backup_keeps_a_previous_one_with_data_that_it_lacks(
    node: Node, file: Path, previous: dict[str, object], warning: str
):
    old = b"".join(with_head(**{"index": 17, **previous}))
    file.write_bytes(old)
    first, second = backup([node], file), backup([node], file)
    assert (first.exit_code, second.exit_code, second.stderr) == (0, 0, "")
    assert warning in first.stderr
    assert f"kept as {file}.kept-" in first.stderr
    assert (file.read_bytes(), contents(file.parent)) == (node.backup, sorted([old, node.backup]))


@pytest.mark.slow
def test_documented_listing_shows_when_each_hourly_or_kept_backup_was_taken(
    node: Node, tmp_path: Path, tmp_path_factory
):
    """The cluster is lost after 10:00, and the next backup takes the name of the oldest one."""
    newest, oldest = "2030-03-02 10:00:00 UTC", "2030-03-01 11:00:00 UTC"
    for name, taken in ("lockd-10.backup", newest), ("lockd-11.backup", oldest):
        (tmp_path / name).write_bytes(b"".join(with_head(cluster_id="00000000000000ab", taken=taken)))
    assert backup([node], tmp_path / "lockd-11.backup").exit_code == 0
    (listing,) = blocks("operations/backup.md", "Choose a backup", "sh")
    script = listing.replace("/backups", str(tmp_path))
    with closing(Shell(tmp_path_factory.mktemp("shell"), NOWHERE)) as sh:
        code, stdout, stderr = sh.run(f"set -e\n{script}")
    assert code == 0, stderr
    needed, _, kept = stdout.splitlines()
    assert newest in needed
    assert oldest in kept


@pytest.mark.parametrize("exists", [True, False])
def test_backup_writes_through_symlinks_without_replacing_them(node: Node, file: Path, exists: bool):
    if not exists:
        file.unlink()
    links = file.parent / "links"
    links.mkdir()
    (links / "inner").symlink_to(f"../{file.name}")
    (links / "outer").symlink_to("inner")
    assert backup([node], links / "outer").exit_code == 0
    assert [each.is_symlink() for each in links.iterdir()] == [True, True]
    assert (file.read_bytes(), stat.S_IMODE(file.stat().st_mode)) == (node.backup, 0o600)


def test_backup_accepts_a_file_name_of_maximum_length(tmp_path: Path):
    file = tmp_path / ("é" * 127)
    file.write_bytes(b"yesterday")
    with Node(leader_id=0) as node:
        assert backup([node], file).exit_code == 75
    assert contents(tmp_path) == [node.backup, b"yesterday"]


def test_a_named_pipe_gets_the_backup_and_stays_a_pipe(node: Node, tmp_path: Path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    result = backup([node], pipe, "--timeout", "0.1")
    assert result.exit_code == 74, result.stderr
    assert "no program opened this pipe for reading" in result.stderr
    with ThreadPoolExecutor() as pool:
        received = pool.submit(pipe.read_bytes)
        result = backup([node], pipe, "-o", "json")
        assert received.result(TIMEOUT_S) == node.backup
    assert (json.loads(result.stdout)["bytes"], pipe.is_fifo()) == (len(node.backup), True)


def test_backup_writes_to_a_character_device_and_reports_write_errors(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(os, "replace", None)  # A regression must not replace the devices of whoever runs this as root.
    for device, code in (("null", 0), ("full", 74)):
        (tmp_path / device).symlink_to(f"/dev/{device}")
        result = backup([node], tmp_path / device)
        assert (result.exit_code, (tmp_path / device).is_char_device()) == (code, True)
    assert "full cannot be written: No space left on device" in result.stderr


@pytest.mark.parametrize("is_terminal", [True, False])
def test_backup_shows_its_progress_only_on_a_terminal(node: Node, file: Path, monkeypatch, is_terminal: bool):
    monkeypatch.setattr(terminal, "is_terminal", lambda _: is_terminal)
    node.parts.insert(-1, b"")  # A node sends empty parts while it waits for the comparison.
    result = backup([node], file)
    assert (result.exit_code, file.read_bytes()) == (0, node.backup)
    for activity in ("waiting for a node", "saving records", "comparing the nodes"):
        assert (activity in result.stderr) == is_terminal


def test_backup_refuses_to_write_to_a_terminal(node: Node):
    ours, theirs = os.openpty()
    with open(ours, "rb"), open(theirs, "rb"):
        assert backup([node], os.ttyname(theirs)).exit_code == 64


@pytest.mark.parametrize(("name", "why"), [("", "Is a directory"), ("missing/", "No such file"), ("loop", "Too many")])
def test_invalid_backup_path_is_rejected_before_any_request(node: Node, tmp_path: Path, name: str, why: str):
    (tmp_path / "loop").symlink_to("loop")
    result = backup([node], f"{tmp_path}/{name}")
    assert result.exit_code == 74, result.stderr
    assert why in result.stderr
    assert node.seen == []


def test_backup_to_an_open_file_descriptor_writes_at_its_current_offset(node: Node, file: Path):
    with file.open("ab") as appending:
        assert backup([node], f"/dev/fd/{appending.fileno()}").exit_code == 0
    assert file.read_bytes() == b"yesterday" + node.backup


@pytest.mark.slow
def test_backup_to_a_symlink_to_stdout_writes_the_backup_without_a_summary_message(node: Node, file: Path):
    link = file.with_name("stdout")
    link.symlink_to("/dev/stdout")
    with file.open("wb") as redirected, Process(node, "backup", str(link), stdout=redirected) as process:
        assert process.end() == (0, "", "")
    assert (file.read_bytes(), link.is_symlink()) == (node.backup, True)


# ---- what restore reads


def restore_from_stdin(data: bytes, *options: str) -> Result:
    return CliRunner().invoke(main, ["restore", "-", *options], input=data, catch_exceptions=False)


@pytest.mark.slow
def test_restore_reads_standard_input(tmp_path: Path):
    assert restore_from_stdin(SAMPLE, "--data-dir", str(tmp_path / "data")).exit_code == 0
    assert (tmp_path / "data" / "store").is_dir()
    command = [sys.executable, "-m", "lockd", "restore", "--check", "-"]
    piped = subprocess.run(command, input=SAMPLE, capture_output=True, check=True)
    assert piped.stdout.startswith(b"standard input is valid: 11 locks")


@pytest.mark.parametrize(
    ("data", "why"),
    [
        pytest.param(b"", "it is empty", id="empty"),
        pytest.param(gzip.compress(SAMPLE), "decompress it", id="compressed"),
        pytest.param(SAMPLE[:-1], "is cut short", id="cut"),
        pytest.param(b"lockd backup 1\n" + b"[" * 100_000 + b"\n", "second line", id="nested"),
        pytest.param(b"lockd backup 1\n\xff\xfe\xfd\n", "second line", id="binary"),
        pytest.param(b"".join(with_head(machine="4")), "second line", id="wrong type"),
        pytest.param(b"".join(with_head(taken_unix_ms=None)), "second line", id="null"),
    ],
)
def test_restore_rejects_an_invalid_backup_on_stdin_and_says_why(data: bytes, why: str):
    result = restore_from_stdin(data, "--check")
    assert result.exit_code == 65, result.stderr
    assert why in result.stderr
    assert result.stderr.startswith("lockd: standard input ")


class Measured(io.BytesIO):
    """A file that records its longest read."""

    longest = 0

    def read(self, size: int | None = -1) -> bytes:
        data = super().read(size)
        self.longest = max(self.longest, len(data))
        return data


@pytest.mark.parametrize(
    ("start", "read_at_most"),
    [(b"", 100), (b"lockd backup 1\n", 2**21), (with_head()[0], 2**24)],
    ids=["no first line", "no second line", "no last line"],
)
def test_large_invalid_backup_is_rejected_without_loading_it_into_memory(start: bytes, read_at_most: int):
    file = Measured(start + bytes(2**23))
    with pytest.raises(BadBackup):
        read_file(file)
    assert file.tell() <= read_at_most
    assert file.longest <= 2**20


def test_unknown_fields_in_a_backup_header_are_ignored():
    assert read(b"".join(with_head(from_a_later_version=[1]))).header.locks == 11


# ---- power failures


def test_backup_is_synced_in_full_before_its_rename_and_its_folder_afterwards(node: Node, file: Path, monkeypatch):
    steps = record_syncs(monkeypatch, file.parent)
    assert backup([node], file).exit_code == 0
    assert steps == [sync_of(file), "rename", sync_of(file.parent)]


def test_backup_to_a_file_descriptor_is_synced_in_full(node: Node, file: Path, monkeypatch):
    steps = record_syncs(monkeypatch, file.parent)
    with file.open("wb") as output:
        assert backup([node], f"/dev/fd/{output.fileno()}").exit_code == 0
    assert steps == [sync_of(file)]


@pytest.mark.parametrize("to_descriptor", [False, True])
def test_backup_fails_if_it_cannot_be_synced(node: Node, file: Path, monkeypatch, to_descriptor: bool):
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
    with file.open("ab") as output:
        result = backup([node], f"/dev/fd/{output.fileno()}" if to_descriptor else file)
    assert result.exit_code == os.EX_IOERR
    assert "cannot be written: Input/output error" in result.stderr


@pytest.mark.slow
def test_restore_syncs_the_data_directory_once_the_store_is_in_place(tmp_path: Path, monkeypatch):
    steps = record_syncs(monkeypatch, tmp_path)
    assert restore_from_stdin(SAMPLE, "--data-dir", str(tmp_path)).exit_code == 0
    last = steps[-1]
    assert isinstance(last, Sync)
    assert last.inode == tmp_path.stat().st_ino
    assert "store" in list(last.content)
