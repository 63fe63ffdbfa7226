"""Runs a small share of `make suite NAME=holder-failures`, and checks that it finds planted faults."""

import math

import pytest

from tests.suites.holder_failures.cells import Cell, matrix
from tests.suites.holder_failures.holders import HOLDERS
from tests.suites.holder_failures.journal import Journal
from tests.suites.holder_failures.run import run_cells
from tests.suites.holder_failures.trial import Verdict

pytestmark = pytest.mark.linux

SEED = 1
CELLS_PER_HOLDER = 2


@pytest.mark.long("runs a share of a long suite")
def test_sample_of_the_matrix_has_no_overlap_and_no_false_success():
    cells = [
        cell for name in HOLDERS for cell in [each for each in matrix(SEED) if each.holder == name][:CELLS_PER_HOLDER]
    ]
    assert [result for result in run_cells(cells) if result.verdict is not Verdict.PASSED] == []


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.parametrize(
    ("plant", "cells", "verdict"),
    [
        (
            "no-deadline",
            [Cell("plain", "stop:run", math.inf), Cell("event", "stop:service", math.inf)],
            Verdict.OVERLAP,
        ),
        ("trusts-exit-code", [Cell("plain", "TERM:all"), Cell("datacheck", "TERM:runner")], Verdict.FALSE_SUCCESS),
    ],
    ids=["overlap", "false success"],
)
def test_matrix_finds_a_planted_fault(plant, cells, verdict):
    results = list(run_cells(cells, plant))
    assert [result.verdict for result in results] == [verdict] * len(cells), results


@pytest.mark.parametrize(
    ("lines", "overlaps"),
    [
        (["1 started", "1 working", "2 started", "2 finished", "next started", "next started"], False),
        (["1 started", "next started", "1 working"], True),
        (["1 started", "2 started", "1 working"], True),
        (["1 started", "next started", "2 started"], True),
    ],
)
def test_journal_reports_work_after_a_successor_has_started(tmp_path, lines, overlaps):
    (tmp_path / "journal").write_text("".join(f"{line}\n" for line in lines))
    assert bool(Journal(tmp_path).overlap()) == overlaps
