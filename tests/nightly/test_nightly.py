"""Tests `make nightly` with a shell script in place of make."""

import re
import shlex
import signal
import sys

import pytest
from click.testing import CliRunner

from tests.nightly import run
from tests.nightly.suites import SUITES
from tests.support.cluster import ROOT

FAKE_MAKE = shlex.join(["sh", "-c", 'echo "running $0 with $1"; [ "$0" != losses ]'])

NOT_LONG_SUITES = {"test", "test-slow", "test-all", "coverage", "nightly"}
"""CI runs these targets whole, or they run other suites."""


@pytest.fixture
def nightly(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "current_commit", lambda: "abc123")
    before = signal.getsignal(signal.SIGTERM)
    yield lambda *arguments: CliRunner().invoke(run.main, ["--make", FAKE_MAKE, "--logs", str(tmp_path), *arguments])
    signal.signal(signal.SIGTERM, before)


def rows(output):
    return {line.split()[0]: line.split()[1:] for line in output.splitlines()}


def test_nightly_goes_on_after_a_failure_and_reports_each_result_with_its_seed(nightly, tmp_path):
    result = nightly("losses", "drill", "simulate", "--seed", "7")
    assert result.exit_code == 1
    table = rows(result.output)
    assert [table[name][::2] for name in ("losses", "drill", "simulate")] == [
        ["FAILED", "7"],
        ["passed", "-"],
        ["passed", "7"],
    ]
    assert table["fuzz"] == ["not", "run"]
    assert "To repeat losses: make losses 'ARGS=--seed 7'" in result.output
    assert (tmp_path / "simulate.log").read_text().endswith("running simulate with ARGS=--first 7\n")
    assert (tmp_path / "drill.log").read_text().endswith("running drill with ARGS=\n")


def test_parts_together_run_every_suite_once_and_share_one_table(nightly):
    outputs = [nightly("--part", f"{number}/3").output for number in (1, 2, 3)]
    started = re.findall(r"^\d\d:\d\d  make (\S+)", "".join(outputs), re.MULTILINE)
    assert sorted(started) == sorted(suite.target for suite in SUITES)
    assert f"{len(SUITES) - 1} of {len(SUITES)} suites passed" in outputs[-1]


def test_resume_runs_only_the_suites_that_have_not_passed(nightly):
    nightly("losses", "drill")
    output = nightly("--resume", "losses", "drill", "fuzz").output
    assert re.findall(r"^\d\d:\d\d  make (\S+)", output, re.MULTILINE) == ["losses", "fuzz"]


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


def test_nightly_has_every_long_suite_of_the_makefile():
    checks = (ROOT / "Makefile").read_text().partition("# ---- check")[2].partition(".PHONY: bench\n")[0]
    targets = set(re.findall(r"^\.PHONY: (\S+)", checks, re.MULTILINE))
    assert targets - NOT_LONG_SUITES == {suite.target for suite in SUITES}
