"""Tests which failures of a run count as its turn. Without retries, only the others are repeated."""

from signal import SIGKILL, SIGTERM, SIGUSR1
from typing import Any

import pytest

from lockd.run.outcome import Cause, Facts, Failure, Termination, decide, failure_of

ROWS: dict[str, tuple[dict[str, Any], Failure | None]] = {
    "success": ({}, None),
    "no record": ({"work": "", "code": 3}, None),
    "lost lock": ({"termination": Termination(Cause.TAKEN, "job", "11:59")}, None),
    "exit code": ({"code": 3}, Failure("exit_code", 3, has_had_turn=True)),
    "time limit": ({"exceeded_limit": 60}, Failure("time_limit", has_had_turn=True)),
    "killed command": ({"code": 128 + SIGUSR1, "killed_by": SIGUSR1}, Failure("signal", SIGUSR1, has_had_turn=True)),
    "signal to the work alone": ({"stopped_by": SIGTERM}, Failure("signal", SIGTERM, has_had_turn=True)),
    "killed witness": ({"lost_helper": "witness"}, Failure("signal", SIGKILL, has_had_turn=True)),
    "killed watchdog": ({"lost_helper": "watchdog"}, Failure("signal", SIGKILL)),
    "killed before its start": ({"has_started": False, "code": 143, "killed_by": SIGTERM}, Failure("signal", SIGTERM)),
    "shutdown": ({"was_told_to_stop": True, "stopped_by": SIGTERM}, Failure("stopped", SIGTERM)),
    "shutdown of background work": ({"was_told_to_stop": True, "ended_by": SIGTERM}, Failure("stopped", SIGTERM)),
}


@pytest.mark.parametrize(("changes", "failure"), ROWS.values(), ids=ROWS)
def test_facts_decide_the_recorded_failure_and_whether_the_run_has_had_its_turn(changes, failure):
    facts = Facts("job", "a", 0, "12:00", work="a (key v1)")._replace(**changes)
    assert failure_of(facts, decide(facts)) == failure
