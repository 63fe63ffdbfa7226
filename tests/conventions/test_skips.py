"""Runs tests/conftest.py on a folder of its own, to check how it treats skipped tests and external programs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.support.tiers import mostly_long

TOOL = pytest.mark.long("tests a tool of the tests, in a pytest of its own")

SKIPPED = """\
import pytest

@pytest.mark.parametrize("disk", ["slow", "full"])
def test_missing_disk_causes_a_skip(disk):
    pytest.skip("no such disk")

def test_empty_body_passes():
    pass
"""


TIERS = """\
import subprocess
import pytest

@pytest.fixture
def mariadb():
    pass

def test_server_fixture_allows_a_program(mariadb):
    subprocess.run(["true"])

@pytest.mark.parametrize("database", ["sqlite", "mariadb"])
def test_server_parameter_allows_a_program(database):
    subprocess.run(["true"])
"""


def run(folder: Path, ci: str, allowed: str, tests: str = SKIPPED) -> subprocess.CompletedProcess[str]:
    shutil.copy(ROOT / "tests" / "conftest.py", folder)
    (folder / "allowed_skips.txt").write_text(allowed)
    (folder / "test_disk.py").write_text(tests)
    (folder / "pytest.ini").write_text("[pytest]\nmarkers = external\n")
    environment = {**os.environ, "CI": ci, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--rootdir", str(folder), str(folder)]
    return subprocess.run(command, capture_output=True, text=True, cwd=folder, env=environment)


@pytest.mark.parametrize(
    ("ci", "allowed", "code"),
    mostly_long(
        [
            ("true", "", 1),
            ("true", "test_disk.py::test_missing_disk_causes_a_skip[slow] | no such disk here | make disk\n", 1),
            (
                "true",
                "# all of them\ntest_disk.py::test_missing_disk_causes_a_skip | no such disk here | make disk\n",
                0,
            ),
            ("", "", 0),
        ]
    ),
)
@pytest.mark.slow
def test_a_skipped_test_fails_ci_unless_it_is_allowed(tmp_path, ci, allowed, code):
    done = run(tmp_path, ci, allowed)
    assert done.returncode == code, done.stdout
    refused = "skipped, and not in allowed_skips.txt: test_disk.py::test_missing_disk_causes_a_skip[full]"
    assert (refused in done.stdout) == (code == 1)


@TOOL
def test_a_test_that_starts_another_program_fails_unless_it_is_marked_external(tmp_path):
    output = run(tmp_path, "", "", TIERS).stdout
    assert "1 failed, 2 passed" in output, output
    assert "FAILED test_disk.py::test_server_parameter_allows_a_program[sqlite]" in output
    assert "this test starts true, so mark it with @pytest.mark.external" in output


def test_allowlist_of_skipped_tests_names_only_existing_paths():
    lines = (ROOT / "tests" / "allowed_skips.txt").read_text().splitlines()
    rows = [line.split("|") for line in lines if line.strip() and not line.startswith("#")]
    assert all(len(row) == 3 and (ROOT / row[0].split("::")[0].strip()).exists() for row in rows)


CASES = """
import pytest
from tests.support.tiers import is_quick

@pytest.fixture
def mariadb():
    pass

@pytest.mark.slow_but_first
@pytest.mark.parametrize("database", ["mariadb", "sqlite", "other"])
def test_case(database, request):
    assert is_quick(request.node) == (database == "sqlite")
"""


@TOOL
def test_slow_but_first_keeps_the_first_case_that_needs_no_other_program(tmp_path):
    assert "3 passed" in run(tmp_path, "", "", CASES).stdout
