"""Tests the checks that `lockd doctor --cluster` makes on the host of a stopped node."""

import errno
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lockd.cli.commands import doctor


@pytest.fixture(autouse=True)
def system(monkeypatch):
    """Replaces the `os` module with one whose disk is healthy."""
    system = Mock(wraps=os, W_OK=os.W_OK, fsync=Mock())
    monkeypatch.setattr(doctor, "os", system)
    monkeypatch.setattr(doctor, "time", Mock(monotonic=lambda: 0.0))
    system.statvfs.return_value = SimpleNamespace(f_frsize=4096, f_blocks=2**20, f_bavail=2**19)
    return system


def problems(data_dir):
    return [finding.what for finding in doctor._check_disk(Mock(data_dir=data_dir))]


def test_healthy_or_missing_data_directory_has_no_problem_and_is_left_unchanged(tmp_path):
    assert problems(tmp_path) == problems(tmp_path / "missing") == []
    assert list(tmp_path.iterdir()) == []


def test_full_disk_is_reported_with_the_failed_write(tmp_path, system):
    system.statvfs.return_value.f_bavail = 0
    system.fsync.side_effect = OSError(errno.ENOSPC, "No space left on device")
    space, write = problems(tmp_path)
    assert space.startswith(f"{tmp_path} has 0")
    assert write == f"{tmp_path} cannot be written: No space left on device"


def test_doctor_reports_a_slow_disk_with_its_fsync_latency(tmp_path, system, monkeypatch):
    monkeypatch.setattr(doctor, "time", Mock(monotonic=lambda: system.fsync.call_count * 0.5))
    assert problems(tmp_path) == [f"a synced write to {tmp_path} takes 500 ms"]


@pytest.mark.parametrize(("code", "is_reported"), [(errno.EACCES, False), (errno.EIO, True)])
def test_unreadable_secret_is_reported_unless_only_this_user_may_not_read_it(tmp_path, monkeypatch, code, is_reported):
    file = tmp_path / "cluster.yml"
    file.write_text(f"data_dir: {tmp_path}\npeer_secret_file: secret\nnodes: [{{id: 1, host: 127.0.0.1}}]")
    monkeypatch.setattr("lockd.config.secret.read_private", Mock(side_effect=OSError(code, "in any language")))
    found = [finding.what for finding in doctor._check_file(file, ())]
    assert ["in any language" in each for each in found] == [True] * is_reported
