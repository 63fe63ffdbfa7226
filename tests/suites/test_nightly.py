"""Tests `make nightly` with a shell script in place of make."""

import re
import shlex
import signal
import sys

import pytest
from click.testing import CliRunner

from bench.__main__ import BENCHMARKS
from tests.suites import nightly as run
from tests.suites.catalog import SUITES
from tests.suites.faults.plans import PRESETS

FAKE_MAKE = shlex.join(["sh", "-c", 'echo "running $0 with $*"; [ "$1" != NAME=lost-locks ]'])
STARTED = re.compile(r"^\d\d:\d\d  make (?:\S+ NAME=)?(\S+)", re.MULTILINE)


@pytest.fixture
def nightly(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "current_commit", lambda: "abc123")
    before = signal.getsignal(signal.SIGTERM)
    yield lambda *arguments: CliRunner().invoke(run.main, ["--make", FAKE_MAKE, "--logs", str(tmp_path), *arguments])
    signal.signal(signal.SIGTERM, before)


def rows(output):
    return {line.split()[0]: line.split()[1:] for line in output.splitlines()}


def test_nightly_goes_on_after_a_failure_and_reports_each_result_with_its_seed(nightly, tmp_path):
    result = nightly("lost-locks", "mutants", "simulation", "--seed", "7")
    assert result.exit_code == 1
    table = rows(result.output)
    assert [table[name][::2] for name in ("lost-locks", "mutants", "simulation")] == [
        ["FAILED", "7"],
        ["passed", "-"],
        ["passed", "7"],
    ]
    assert table["fuzz"] == ["not", "run"]
    assert "To repeat lost-locks: make faults NAME=lost-locks 'ARGS=--seed 7'" in result.output
    assert (tmp_path / "simulation.log").read_text().endswith("running suite with NAME=simulation ARGS=--first 7\n")
    assert (tmp_path / "mutants.log").read_text().endswith("running suite with NAME=mutants ARGS=\n")


@pytest.mark.slow
def test_parts_together_run_every_suite_once_and_share_one_table(nightly):
    outputs = [nightly("--part", f"{number}/3").output for number in (1, 2, 3)]
    started = STARTED.findall("".join(outputs))
    assert sorted(started) == sorted(suite.name for suite in SUITES)
    assert f"{len(SUITES) - 1} of {len(SUITES)} suites passed" in outputs[-1]


def test_resume_runs_only_the_suites_that_have_not_passed(nightly):
    nightly("lost-locks", "mutants")
    output = nightly("--resume", "lost-locks", "mutants", "fuzz").output
    assert STARTED.findall(output) == ["lost-locks", "fuzz"]


def test_suite_that_hangs_is_stopped_and_reported(tmp_path):
    command = [sys.executable, "-c", "import signal; signal.pause()"]
    assert run.run_suite(command, tmp_path / "log", limit_s=0) == "TIMED OUT"


@pytest.mark.parametrize(
    ("arguments", "message"), [(["nothing"], "no such suite: nothing"), (["--part", "4/3"], "it must be K/N")]
)
def test_wrong_arguments_are_a_usage_error(nightly, arguments, message):
    result = nightly(*arguments)
    assert result.exit_code == 2
    assert message in result.output


def test_list_has_every_suite_preset_and_benchmark(nightly):
    listed = set(re.findall(r"[\w-]+", nightly("--list").output))
    assert listed >= {*(suite.name for suite in SUITES), *PRESETS, *BENCHMARKS}
