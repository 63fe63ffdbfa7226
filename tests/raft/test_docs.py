"""Checks that each fault in docs/internals/engine.md names existing code and has tests."""

import re
from pathlib import Path

import pytest

import lockd.raft
from tests.support.cluster import ROOT

RAFT, TESTS = Path(lockd.raft.__file__).parent, ROOT / "tests" / "raft"
ROWS = re.findall(r"^\| (\d+) \|.*\| ([^|]+) \|$", (ROOT / "docs" / "internals/engine.md").read_text(), re.MULTILINE)
TESTED = {
    int(number)
    for path in TESTS.glob("test_*.py")
    for number in re.findall(r"def test_fault_(\d\d)_", path.read_text())
}


def test_documented_pysyncobj_faults_match_the_numbered_tests():
    assert [int(number) for number, _ in ROWS] == sorted(TESTED)


@pytest.mark.parametrize(("number", "where"), ROWS)
def test_documented_pysyncobj_fault_refers_to_existing_code(number: str, where: str):
    parts = re.findall(r"`([\w/.]+)`(?: \(([^)]+)\))?", where)
    assert parts
    for file, names in parts:
        path = RAFT / file
        assert path.exists(), file
        for name in re.findall(r"\w+", names):
            assert re.search(rf"^ *(?:async )?(?:def|class) {name}\b", path.read_text(), re.MULTILINE), (
                f"{file}: {name}"
            )
