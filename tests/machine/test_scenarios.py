"""Replays the scenario transcripts. After an intended change, run with REWRITE_SCENARIOS=1 and review the diff."""

import difflib
import os
from pathlib import Path

import pytest

from tests.machine.transcript import played

SCENARIOS = sorted(Path(__file__).with_name("scenarios").glob("*.txt"))


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_state_machine_scenario_reproduces_its_saved_transcript(path):
    written = path.read_text()
    now = played(written)
    if os.environ.get("REWRITE_SCENARIOS"):
        path.write_text(now)
        return
    diff = difflib.unified_diff(written.splitlines(), now.splitlines(), "as written", "as the machine is", lineterm="")
    assert written == now, "\n".join(["REWRITE_SCENARIOS=1 accepts this:", *diff])


def test_at_least_twelve_state_machine_scenario_files_are_found():
    assert len(SCENARIOS) >= 12


@pytest.mark.slow
def test_regenerating_a_state_machine_scenario_transcript_is_idempotent():
    """Rewriting a transcript a second time changes nothing."""
    for path in SCENARIOS:
        assert played(played(path.read_text())) == played(path.read_text())
