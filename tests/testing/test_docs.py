"""Runs every example in docs/python/testing.md."""

import subprocess
import sys

import pytest

from tests.support.examples import examples
from tests.testing.project import SETTINGS

pytestmark = pytest.mark.slow

pytest_plugins = ["pytester"]

TESTS = [example for example in examples("python/testing.md") if "def test_" in example]
PROGRAMS = [example for example in examples("python/testing.md") if "def test_" not in example]


def test_example_tests_in_the_manual_pass(pytester):
    assert len(TESTS) > 4
    pytester.makeini(SETTINGS)
    for number, example in enumerate(TESTS):
        pytester.makepyfile(**{f"test_example_{number}": example})
    result = pytester.runpytest_subprocess("-q")
    result.assert_outcomes(passed="\n".join(TESTS).count("def test_"))


@pytest.mark.parametrize("program", PROGRAMS)
def test_example_programs_in_the_manual_run_cleanly(program):
    done = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
