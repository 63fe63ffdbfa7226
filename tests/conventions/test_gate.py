"""Checks how the tests are divided between `make test`, `.ci/run` and `.ci/run --all`."""

import os
import re
import subprocess
import sys

import pytest

from tests.conventions.sources import ROOT

pytestmark = pytest.mark.slow

TOOL = pytest.mark.long("tests a tool of the tests, in a pytest of its own")

TESTS = """\
import pytest

@pytest.fixture
def zookeeper(): pass

@pytest.fixture
def mariadb(): pass

@pytest.fixture
def mysql8(): pass

def test_quick(): pass

@pytest.mark.slow
def test_slow(): pass

@pytest.mark.external
def test_external(): pass

@pytest.mark.long("takes a year")
def test_long(): pass

@pytest.mark.needs("Fortran")
def test_program(): pass

def test_fixture(zookeeper): pass

@pytest.mark.parametrize("servers", ["mariadb", "mariadb-mysql8"])
def test_copy(servers): pass
"""


def run(folder, tests, *options):
    (folder / "test_example.py").write_text(tests)
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n external\n long\n needs\n slow\n")
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-rp", "-p", "tests.support.tiers", *options, str(folder)]
    return subprocess.run(command, capture_output=True, text=True, cwd=ROOT, env=environment)


def passed(done):
    return re.findall(r"^PASSED .*::(\S+)", done.stdout, re.MULTILINE)


def test_gate_leaves_out_only_marked_tests_and_prints_their_reasons(tmp_path):
    done = run(tmp_path, TESTS, "-p", "tests.support.gate")
    assert passed(done) == ["test_quick", "test_slow", "test_external", "test_copy[mariadb]"]
    assert "4 tests are left to .ci/run --all" in done.stdout
    for reason in ("long: takes a year", "needs: Fortran", "needs: MySQL", "needs: ZooKeeper"):
        assert f" 1 {reason}\n" in done.stdout


@TOOL
def test_quick_tests_include_none_that_the_gate_leaves_out(tmp_path):
    assert passed(run(tmp_path, TESTS, "-m", "not (slow or external)")) == ["test_quick"]


@TOOL
def test_parameter_that_only_mentions_a_server_adds_no_marker(tmp_path):
    tests = TESTS + '@pytest.mark.parametrize("page", ["the-redis-port.md"])\ndef test_links(page): pass\n'
    assert "test_links[the-redis-port.md]" in passed(run(tmp_path, tests, "-m", "not (slow or external)"))


@TOOL
def test_gate_refuses_a_marker_without_a_reason(tmp_path):
    done = run(tmp_path, TESTS.replace('("takes a year")', ""), "-p", "tests.support.gate")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_long must say why it leaves the gate" in done.stderr


@TOOL
def test_gate_prints_the_seconds_and_the_number_of_tests_for_each_folder(tmp_path):
    for folder in ("tests/raft", "tests/raft/transport"):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / f"test_{len(folder)}.py").write_text("import time\ndef test_it(): time.sleep(0.1)")
    done = run(tmp_path, "", "-p", "tests.support.folder_times")
    (seconds,) = re.findall(r"^ *(\S+) s +2 tests  tests/raft$", done.stdout, re.MULTILINE)
    assert float(seconds) >= 0.2
