"""Tests that each way of installing lockd knows its commit. The project under test has only the files that matter."""

import ast
import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

import lockd
from lockd import build_info
from lockd.testing import InProcessLockd
from tests.cli.command import run
from tests.conventions.sources import ROOT

FILES = (
    *(".gitattributes", "LICENSE", "README.md", "pyproject.toml", "packaging/build_hook.py", "packaging/lockd.pth"),
    *("lockd/__init__.py", "lockd/build_info.py", "lockd/commit.txt"),
)
ENVIRONMENT = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}


def output_of(*command: str | Path, cwd: Path, **variables: str) -> str:
    done = subprocess.run(command, cwd=cwd, env=ENVIRONMENT | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def git(checkout: Path, *arguments: str | Path) -> str:
    return output_of("git", "-c", "user.name=test", "-c", "user.email=test@localhost", *arguments, cwd=checkout)


def reported_by(folder: Path, **variables: str) -> str:
    """Returns the commit that the copy of lockd in a folder reports."""
    program = "from lockd import build_info; print(build_info.commit())"
    return output_of(sys.executable, "-S", "-B", "-c", program, cwd=folder, **variables)


def build(kind: str, source: Path, into: Path, **variables: str) -> Path:
    """Builds a wheel or an sdist as pip does, unpacks it, and returns the folder that contains the package."""
    into.mkdir()
    program = f"import sys, hatchling.build; print(hatchling.build.build_{kind}(sys.argv[1]))"
    file = into / output_of(sys.executable, "-c", program, into, cwd=source, **variables)
    if kind == "wheel":
        with zipfile.ZipFile(file) as wheel:
            assert wheel.namelist().count("lockd/commit.txt") == 1
            wheel.extractall(into)
        return into
    with tarfile.open(file) as sdist:
        assert sum(name.endswith("/lockd/commit.txt") for name in sdist.getnames()) == 1
    output_of("tar", "-xf", file, "--strip-components=1", cwd=into)
    return into


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    folder = tmp_path / "checkout"
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    (folder / "lockd" / "commit.txt").write_text("$Format:%H$\n")  # ROOT may itself be an archive.
    git(folder, "init")
    git(folder, "add", ".")
    git(folder, "commit", "-m", "First")
    return folder


@pytest.fixture
def commit(checkout: Path) -> str:
    return git(checkout, "rev-parse", "HEAD")[:8]


@pytest.mark.external
def test_checkout_reports_its_commit_and_whether_a_tracked_file_has_changed(checkout, commit):
    (checkout / "notes.txt").write_text("not tracked")
    assert reported_by(checkout) == commit
    (checkout / "README.md").write_text("changed")
    assert reported_by(checkout) == f"{commit}-dirty"
    assert reported_by(checkout, PATH="/nonexistent") == ""


@pytest.mark.external
def test_git_archive_reports_its_commit_without_git(checkout, commit, tmp_path):
    git(checkout, "archive", "--prefix=archive/", "--output", tmp_path / "archive.tar", "HEAD")
    output_of("tar", "-xf", "archive.tar", cwd=tmp_path)
    assert reported_by(tmp_path / "archive", PATH="/nonexistent") == commit


@pytest.mark.external
def test_wheel_reports_the_commit_of_its_checkout_also_if_it_is_built_from_an_sdist(checkout, commit, tmp_path):
    assert reported_by(build("wheel", checkout, tmp_path / "wheel")) == commit
    assert git(checkout, "status", "--porcelain", "--untracked-files=no") == ""
    (checkout / "README.md").write_text("changed")
    sdist = build("sdist", checkout, tmp_path / "sdist")
    assert reported_by(build("wheel", sdist, tmp_path / "second")) == f"{commit}-dirty"


@pytest.mark.external
def test_wheel_reports_its_commit_if_the_temporary_directory_is_inside_the_checkout(checkout, commit, tmp_path):
    (checkout / "tmp").mkdir()
    assert reported_by(build("wheel", checkout, tmp_path / "wheel", TMPDIR=str(checkout / "tmp"))) == commit


@pytest.mark.external
def test_sources_without_history_take_their_commit_from_lockd_commit_and_not_from_an_outer_repository(checkout):
    sources = checkout / "vendored"
    shutil.copytree(checkout, sources, ignore=shutil.ignore_patterns(".git", "vendored"))
    assert reported_by(build("wheel", sources, checkout / "unknown")) == ""
    assert reported_by(build("wheel", sources, checkout / "given", LOCKD_COMMIT="0123456789abcdef")) == "01234567"
    with pytest.raises(AssertionError, match="LOCKD_COMMIT must be a commit's hash of at least 8 digits, not 'main'"):
        build("wheel", sources, checkout / "wrong", LOCKD_COMMIT="main")


@pytest.mark.parametrize(("found", "ending"), [("f99b3903", " (commit f99b3903)"), ("", "")])
def test_version_option_and_node_report_the_commit_if_it_is_known(monkeypatch, found, ending):
    monkeypatch.setattr(build_info, "commit", lambda: found)
    assert run(None, "--version").stdout == f"lockd {lockd.__version__}{ending}\n"
    with InProcessLockd() as node, node.client() as client:
        assert (client.status().version, client.status().commit) == (lockd.__version__, found)


@pytest.mark.parametrize("file", ["packaging/build_hook.py", "lockd/build_info.py"])
def test_files_that_run_before_pip_checks_the_version_have_the_syntax_of_older_pythons(file):
    assert ast.parse((ROOT / file).read_text(), feature_version=(3, 9)).body
