"""Tests scripts/environments.py, which creates the virtual environments of a checkout."""

import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import environments


@pytest.mark.external
def test_incomplete_virtual_environment_reports_no_python_version(tmp_path):
    folder = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(folder)], check=True)
    assert environments.version_in(folder) is None
    assert environments.version_in(Path(sys.prefix)) == platform.python_version()


def test_environment_with_a_partly_installed_pip_reports_no_python_version(tmp_path):
    (tmp_path / "lib/python3.14/site-packages/pip-23.0.dist-info").mkdir(parents=True)
    python = tmp_path / "bin" / "python"
    python.parent.mkdir()
    python.write_text("#!/bin/sh\necho 3.14.0\n")
    python.chmod(0o755)
    assert environments.version_in(tmp_path) is None


def test_only_the_metadata_of_incomplete_packages_is_removed(tmp_path):
    packages = tmp_path / "lib/python3.14/site-packages"
    for file in ("whole-1.dist-info/INSTALLER", "partial-1.dist-info/METADATA", "~eplaced-1.dist-info/INSTALLER"):
        (packages / file).parent.mkdir(parents=True)
        (packages / file).touch()
    environments.forget_incomplete_packages(tmp_path)
    assert [each.name for each in packages.iterdir()] == ["whole-1.dist-info"]


def sets_to_install(target: str, venv: Path) -> list[str]:
    """Returns the sets of packages that make would install for a target."""
    if not shutil.which("make"):
        pytest.skip("needs make")
    command = ["make", "--dry-run", target, f"VENV={venv}", f"PYTHON={sys.executable}"]
    plan = subprocess.check_output(command, cwd=environments.ROOT, env={"PATH": os.environ["PATH"]}, text=True)
    return re.findall(r"--packages (\w+)", plan)


@pytest.mark.external
@pytest.mark.parametrize(
    ("stamp", "expected"),
    [
        ("nothing", [["demo"], ["demo"], ["dev"]]),
        ("set-up-for-run", [["demo"], ["demo"], ["dev"]]),
        ("set-up-for-demo", [[], [], ["dev"]]),
        ("set-up", [[], [], []]),
    ],
)
def test_make_installs_a_set_of_packages_unless_it_or_a_larger_one_is_installed(tmp_path, stamp, expected):
    (tmp_path / f"{stamp}-with-{platform.python_version()}").touch()
    assert [sets_to_install(target, tmp_path) for target in ("run", "demo", "test")] == expected


@pytest.mark.external
def test_make_run_updates_all_packages_of_an_outdated_full_environment(tmp_path):
    stamp = tmp_path / f"set-up-with-{platform.python_version()}"
    stamp.touch()
    os.utime(stamp, (1, 1))
    assert sets_to_install("run", tmp_path) == ["dev"]


def make_with_pythons(folder: Path, pythons: dict[str, str], *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs make with no Python in PATH but these, which are given as shell commands by name."""
    for tool in ("make", "cat"):
        (folder / tool).symlink_to(shutil.which(tool) or pytest.skip(f"needs {tool}"))
    for name, script in pythons.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    command = [str(folder / "make"), f"VENV={folder}/venv", *arguments]
    return subprocess.run(command, cwd=environments.ROOT, env={"PATH": str(folder)}, capture_output=True, text=True)


@pytest.mark.external
@pytest.mark.parametrize(
    ("pythons", "arguments", "chosen"),
    [
        ({"python3": "true", "python3.14": "true", "python3.15": "true"}, [], "python3.14"),
        ({"python3": "true", "python3.14": "true"}, ["PYTHON=python3"], "python3"),
        ({"python3": "true", "python3.15": "true"}, [], "python3.15"),
        ({"python3": "true", "python3.14": "exit 127"}, [], "python3"),  # as pyenv's shim does for another version
    ],
)
def test_make_prefers_the_python_of_the_version_file_unless_another_is_named(tmp_path, pythons, arguments, chosen):
    plan = make_with_pythons(tmp_path, pythons, "--dry-run", "set-up", *arguments).stdout
    assert re.findall(r"(\S+) scripts/set_up", plan) == [chosen]


@pytest.mark.external
@pytest.mark.parametrize("target", ["run", "test", "deb", "release", "lock", "site", "floor"])
def test_make_says_that_a_python_is_too_old_before_it_runs_a_script(tmp_path, target):
    pretend = "import platform, sys; sys.version_info = (3, 13, 5); platform.python_version = lambda: '3.13.5'"
    old = f'[ "$1" = -c ] || echo ran a script\nexec {sys.executable} -IS -c "{pretend}; $2"'
    done = make_with_pythons(tmp_path, {"python3": old}, target)
    assert done.returncode != 0
    assert done.stdout == ""
    assert "lockd needs Python 3.14 or newer, but python3 is 3.13.5." in done.stderr
    assert f"make {target} PYTHON=" in done.stderr
