"""Checks how the tests are divided between `.ci/run` and `.ci/run --all`."""

import re

import pytest

from tests.compatibility.released import NEWEST
from tests.conventions.sources import ROOT
from tests.support import gate


def test_every_pattern_of_the_gate_matches_a_test():
    """Otherwise a renamed file or test would leave the gate unnoticed."""
    ids = [
        f"{path.relative_to(ROOT)}::{name}[{NEWEST}]"
        for path in (ROOT / "tests").rglob("test_*.py")
        for name in re.findall(r"def (test_\w+)", path.read_text())
    ]
    for pattern in (*gate.FULL_RUN_ONLY, *gate.PROMISES, *gate.EXTERNAL):
        assert any(gate.matches(each, (pattern,)) for each in ids), pattern


@pytest.mark.parametrize(
    ("test", "is_external", "expected"),
    [
        ("new_package/test_new.py::test", False, True),
        ("new_package/test_new.py::test", True, False),
        ("workflows/handover/test_promises.py::test", False, True),
        ("workflows/handover/test_promises.py::test[mysql8]", True, False),
        ("compatibility/test_data.py::test[aaf61ce]", False, True),
        ("compatibility/test_rolling_upgrade.py::test[aaf61ce]", True, False),
        (f"compatibility/test_rolling_upgrade.py::test[{NEWEST}]", True, True),
        ("compatibility/test_programs.py::test[aaf61ce]", False, False),
        (f"compatibility/test_programs.py::test[{NEWEST}]", False, True),
    ],
)
def test_gate_has_new_slow_tests_all_stored_data_and_the_previous_release(test, is_external, expected):
    assert gate.is_in_gate(f"tests/{test}", is_external=is_external) == expected
