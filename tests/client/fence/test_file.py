"""Tests FileFence: its mark file, and which readers and writers may use the file at the same time."""

import os
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lockd_client import InvalidArgument
from lockd_client.fence import DamagedMark, FenceBusy, StaleToken
from lockd_client.fence.file import FileFence, FileMarks
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S
from tests.support.syncs import record_syncs, sync_of


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "report.csv"


@pytest.fixture
def mark(tmp_path: Path) -> Path:
    return tmp_path / "report.csv.fence"


def test_file_write_with_a_stale_fencing_token_is_rejected_and_leaves_the_file_unchanged(path):
    with FileFence(path).write(7) as file:
        file.write_text("by 7")
    with pytest.raises(StaleToken, match="token 5, the highest seen is 7") as refused, FileFence(path).write(5):
        path.write_text("by 5")
    assert (refused.value.name, refused.value.token, refused.value.highest) == (str(path), 5, 7)
    assert path.read_text() == "by 7"


def test_fencing_check_on_a_file_accepts_a_token_at_least_as_high_as_the_last_one(path):
    fence = FileFence(path)
    for token in (3, 3, 4, 2**53 - 1, 2**53 - 1):
        fence.check(token)


def test_failed_file_write_still_makes_older_fencing_tokens_stale(path):
    with pytest.raises(ZeroDivisionError), FileFence(path).write(7):
        raise ZeroDivisionError
    with pytest.raises(StaleToken):
        FileFence(path).check(5)


def test_reading_a_protected_file_checks_the_fencing_token_but_does_not_record_it(path, mark):
    fence = FileFence(path)
    fence.check(8, shared=True)
    assert not mark.exists()
    fence.check(5)
    with fence.read(9) as file:
        assert file == path
    fence.check(6)
    with pytest.raises(StaleToken), fence.read(5):
        pass


@pytest.mark.parametrize("token", [0, -1, 2**53, True, 1.0, "5", None])
def test_fencing_token_check_for_a_file_rejects_a_non_integer_or_out_of_range_token(path, token):
    for is_shared in (False, True):
        with pytest.raises(InvalidArgument, match="a number from 1 to 9007199254740991"):
            FileFence(path).check(token, shared=is_shared)


# ---- the mark


def test_fencing_token_for_a_protected_file_is_stored_as_one_line_of_text(path, mark):
    FileFence(path).check(7)
    assert mark.read_bytes() == b"lockd-fence 1 7 6abf4a82\n"


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\0" * 32,
        b"lockd-fence 1 7 ",
        b"lockd-fence 1 7 6abf4a82",
        b"lockd-fence 1 70 6abf4a82\n",
        b"lockd-fence 1 07 6abf4a82\n",
        b"lockd-fence 2 7 6abf4a82\n",
        b"7\n",
    ],
)
def test_corrupt_fencing_token_file_fails_every_token_check(path, mark, content):
    mark.write_bytes(content)
    for is_shared in (False, True):
        with pytest.raises(DamagedMark, match=f"then delete the mark.* {mark}") as damaged:
            FileFence(path).check(9, shared=is_shared)
        assert damaged.value.path == str(mark)
    assert mark.read_bytes() == content


@pytest.mark.slow
def test_any_corrupted_byte_or_truncation_of_the_fencing_token_file_is_detected(path, mark):
    FileFence(path).check(123456)
    whole = mark.read_bytes()
    for place in range(len(whole)):
        for other in (whole[place] ^ 1, whole[place] ^ 128, ord("9")):
            if other != whole[place]:
                mark.write_bytes(whole[:place] + bytes([other]) + whole[place + 1 :])
                with pytest.raises(DamagedMark):
                    FileFence(path).check(2**53 - 1)
        mark.write_bytes(whole[:place])
        with pytest.raises(DamagedMark):
            FileFence(path).check(2**53 - 1)


def test_directory_in_place_of_the_fencing_token_file_fails_every_token_check(path, mark):
    mark.mkdir()
    for is_shared in (False, True):
        with pytest.raises(IsADirectoryError):
            FileFence(path).check(9, shared=is_shared)


def test_deleting_the_fencing_token_file_allows_a_lower_token(path, mark):
    FileFence(path).check(7)
    mark.unlink()
    FileFence(path).check(5)


def test_partly_written_temporary_fencing_token_file_is_ignored(path, tmp_path):
    FileFence(path).check(7)
    (tmp_path / "report.csv.fence-new").write_bytes(b"lockd-fen")
    with pytest.raises(StaleToken):
        FileFence(path).check(5)
    FileFence(path).check(8)


def test_protected_file_is_not_written_if_the_fencing_token_cannot_be_saved(path, mark):
    FileFence(path).check(7)
    path.with_name("report.csv.fence-new").mkdir()
    with pytest.raises(OSError), FileFence(path).write(8):  # noqa: PT011  which one is the system's business
        path.write_text("by 8")
    assert not path.exists()
    FileFence(path).check(7)


@pytest.mark.linux
def test_fencing_token_is_synced_to_disk_before_the_protected_file_is_written(path, mark, monkeypatch):
    done: list[str] = []
    synced = os.fsync

    def fsync(descriptor: int) -> None:
        done.append(os.path.basename(os.readlink(f"/proc/self/fd/{descriptor}")))
        synced(descriptor)

    monkeypatch.setattr(os, "fsync", fsync)
    with FileFence(path).write(7):
        assert done == ["report.csv.fence-new", path.parent.name]
        assert mark.exists()
    with FileFence(path).write(7):
        assert len(done) == 2, "an equal token has its mark"


def test_fencing_token_is_synced_in_full_before_its_rename_and_its_folder_afterwards(path, mark, monkeypatch):
    steps = record_syncs(monkeypatch, path.parent)
    with FileFence(path).write(7):
        assert steps == [sync_of(mark), "rename", sync_of(path.parent)]


# ---- paths


def test_fence_file_of_a_directory_is_stored_outside_the_directory(tmp_path):
    (tmp_path / "data").mkdir()
    FileFence(f"{tmp_path}/data/").check(7)
    with pytest.raises(StaleToken):
        FileFence(tmp_path / "data").check(5)
    assert list((tmp_path / "data").iterdir()) == []


def test_symlinked_and_relative_directory_paths_share_one_fencing_token_file(tmp_path, monkeypatch):
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    monkeypatch.chdir(tmp_path)
    relative = FileFence("real/file")
    monkeypatch.chdir("/")
    relative.check(7)
    with pytest.raises(StaleToken):
        FileFence(tmp_path / "link" / "file").check(5)


def test_filesystem_root_is_rejected_as_a_path_to_protect_with_fencing_tokens():
    with pytest.raises(InvalidArgument, match="must have a parent directory"):
        FileFence("/")


def test_file_based_fencing_token_store_tracks_each_lock_name_separately(tmp_path):
    for name in ("a", "A", "a/b", "../a", "x" * 512, "é" * 256):
        FileMarks(tmp_path).check(name, 7)
        FileMarks(tmp_path).check(name, 9, shared=True)
        with pytest.raises(StaleToken, match=f"'{name}': token 5"):
            FileMarks(tmp_path).check(name, 5)
    with pytest.raises(InvalidArgument):
        FileMarks(tmp_path).check("", 7)


# ---- who is inside


def test_nonblocking_fencing_token_check_raises_busy_while_the_file_is_being_written(path):
    with FileFence(path).write(7):
        for token, is_shared in ((5, False), (9, False), (9, True)):
            with pytest.raises(FenceBusy):
                FileFence(path).check(token, shared=is_shared, wait=0)
    FileFence(path).check(9, wait=0)


def test_readers_of_a_file_protected_by_fencing_tokens_block_writers_but_not_each_other(path):
    with FileFence(path).read(7), FileFence(path).read(8), pytest.raises(FenceBusy):
        FileFence(path).check(9, wait=0.05)


@pytest.mark.parametrize("wait", [None, TIMEOUT_S])
def test_fencing_token_check_that_waits_for_a_file_writer_with_a_higher_token_is_rejected(path, wait):
    with ThreadPoolExecutor(1) as pool:
        with FileFence(path).write(7):
            begun = threading.Event()

            def come_late() -> None:
                begun.set()
                FileFence(path).check(5, wait=wait)

            stale = pool.submit(come_late)
            assert begun.wait(TIMEOUT_S)
        with pytest.raises(StaleToken):
            stale.result(TIMEOUT_S)


def run(program: str, path: Path) -> subprocess.Popen[str]:
    """Runs a script in a new interpreter, because this one may have threads and must not be forked."""
    opening = "import os, signal, sys\nfrom lockd_client.fence.file import *\nfence = FileFence(sys.argv[1])\n"
    command = [sys.executable, "-c", opening + textwrap.dedent(program), str(path)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT)


@pytest.mark.slow
def test_killed_writer_releases_its_file_lock_and_its_fencing_token_stays_recorded(path):
    program = """
        with fence.write(7):
            print("inside", flush=True)
            signal.pause()
        """
    with run(program, path) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == "inside\n"
        with pytest.raises(FenceBusy):
            FileFence(path).check(9, wait=0)
        writer.kill()
        writer.wait(TIMEOUT_S)
    with pytest.raises(StaleToken):
        FileFence(path).check(5, wait=0)
    FileFence(path).check(9, wait=0)


@pytest.mark.slow
def test_forked_child_neither_releases_nor_retains_its_parents_lock_on_a_fenced_file(path):
    program = """
        with fence.write(7):
            if os.fork() == 0:
                sys.exit()  # by way of the `with`
            os.wait()
            try:
                fence.check(8, wait=0)
            except FenceBusy:
                print("not freed", flush=True)
            child = os.fork()
            if child == 0:
                signal.pause()
        try:
            fence.check(8, wait=0)
            print("not kept", flush=True)
        finally:
            os.kill(child, signal.SIGKILL)
        """
    with run(program, path) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0].splitlines() == ["not freed", "not kept"]
