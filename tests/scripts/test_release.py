"""Tests the checks that scripts/release makes before it uploads. A stand-in for twine records its arguments."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT

pytestmark = pytest.mark.external

UPLOAD = """
import runpy, sys
sys.path.insert(0, "scripts")
release = runpy.run_path("scripts/release")
release["upload"]("echo", sys.argv[1], release["publishable_commit"]())
"""
DISTRIBUTIONS = ("lockd-1-any.whl", "lockd-1.tar.gz", "lockd_client-1-any.whl", "lockd_client-1.tar.gz")


def run(checkout: Path, *command: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], "PIP_NO_INDEX": "1"}
    return subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Provides a repository that has the release script and little else."""
    for name in ("pyproject.toml", ".gitignore", "scripts/release", "scripts/environments.py", "packaging/lockd.pth"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    script = "git init && git add . && git -c user.name=test -c user.email=test@localhost commit -m First"
    run(tmp_path, "sh", "-c", script).check_returncode()
    return tmp_path


def fill_dist(checkout: Path, built_from: str) -> None:
    (checkout / "dist").mkdir()
    for name in (*DISTRIBUTIONS, "lockd-1.cdx.json", "lockd.rb", "lockd_1_amd64.deb", "requirements.lock"):
        (checkout / "dist" / name).touch()
    with zipfile.ZipFile(checkout / "dist" / DISTRIBUTIONS[0], "w") as wheel:
        wheel.writestr("lockd/commit.txt", f"{built_from}\n")


@pytest.mark.parametrize("name", ["packaging/lockd.pth", "packaging/new.py", "packaging/docker/peer.secret"])
def test_upload_is_refused_before_the_build_if_a_packaged_file_is_not_committed(checkout: Path, name: str) -> None:
    (checkout / name).parent.mkdir(exist_ok=True)
    (checkout / name).write_text("changed")
    done = run(checkout, sys.executable, "scripts/release", "--upload", "http://127.0.0.1:1/")
    assert (done.returncode, done.stdout) == (1, "")
    assert "nothing was uploaded" in done.stderr
    assert name in done.stderr


def test_upload_needs_the_name_of_an_index(checkout: Path) -> None:
    done = run(checkout, sys.executable, "scripts/release", "--upload", "")
    assert (done.returncode, done.stdout) == (2, "")
    assert "make publish INDEX=" in done.stderr


@pytest.mark.parametrize(("index", "option"), [("own", "--repository"), ("http://127.0.0.1:1/", "--repository-url")])
def test_upload_passes_only_the_four_distributions_to_twine(checkout: Path, index: str, option: str) -> None:
    fill_dist(checkout, run(checkout, "git", "rev-parse", "HEAD").stdout[:8])
    (checkout / "packaging" / "__pycache__").mkdir()
    (checkout / "packaging" / "__pycache__" / "build_hook.pyc").touch()
    files = [str(checkout / "dist" / name) for name in DISTRIBUTIONS]
    done = run(checkout, sys.executable, "-c", UPLOAD, index)
    assert done.stdout.split() == ["-m", "twine", "upload", option, index, *files], done.stderr


def test_wheel_of_another_commit_is_not_uploaded(checkout: Path) -> None:
    fill_dist(checkout, "0123abcd")
    done = run(checkout, sys.executable, "-c", UPLOAD, "own")
    assert done.stdout == ""
    assert "was built from 0123abcd" in done.stderr
