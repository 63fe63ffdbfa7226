"""Tests the function that decides how `lockd run` ends, with one row for each rule."""

from itertools import product
from signal import SIGTERM
from typing import Any

import pytest

from lockd.run.outcome import Answer, Cause, Facts, Release, Termination, decide
from lockd.supervision import processes

AS_SUCCESS, NOW, AFTER_MINIMUM, NEVER = Release
PLAIN = Facts("job", "a", 0, "12:00", runs_command="lockd runs list a", error="no leader", loss="the lock a was lost")
ONCE = {"work": "a (key v1)"}
EXPIRING, EXPIRED, TAKEN = ({"termination": Termination(cause, "job", "11:59")} for cause in Cause)
BROKEN = TAKEN | {"is_being_broken": True, "answer": Answer.LOST}
SRUN, SSH = {"launchers": ("srun",)}, {"launchers": ("ssh",)}
SBATCH = {"launchers": ("sbatch",), "submitter": "sbatch"}
MINIMUM, LIMIT = {"has_minimum_left": True}, {"exceeded_limit": 7200.0}
TRUST, CLOSE = {"trusts_exit_code": True}, {"waits_for_background": False}
STOPPED, ORPHAN = {"stopped_by": SIGTERM}, {"background_failure": processes.Failure(77, 3)}
CRASH = {"code": 137, "crashed_by": 9}
UNKILLED = {"termination": Termination(Cause.TAKEN, "job", "11:59", is_killed=False)}

ROWS = {
    "success": ({}, NOW, 0, ""),
    "failure": ({"code": 3}, NOW, 3, ""),
    "recorded success": (ONCE, AS_SUCCESS, 0, ""),
    "recorded failure": (ONCE | {"code": 3}, NOW, 3, ""),
    "minimum hold": (MINIMUM | {"code": 3}, AFTER_MINIMUM, 3, ""),
    "ticket with a key and a minimum": (ONCE | MINIMUM, AS_SUCCESS, 0, ""),
    "stopped without a record": (STOPPED, NOW, 0, ""),
    "stopped": (ONCE | STOPPED, NOW, 143, "job exited with 0 after SIGTERM, so a (key v1) is not recorded as done"),
    "stopped but trusted": (ONCE | STOPPED | TRUST, AS_SUCCESS, 0, ""),
    "background work was signalled": (ONCE | TRUST | {"ended_by": SIGTERM}, NOW, 143, ""),
    "background work failed": (ONCE | ORPHAN, NOW, 3, "its background process 77 exited with 3, so a (key v1) is not"),
    "background work failed without a record": (ORPHAN, NOW, 0, "warning: job exited with 0, but its background"),
    "background work exited with 1": (
        ONCE | {"background_failure": processes.Failure(77, 1)},
        NOW,
        1,
        "77 exited with 1",
    ),
    "background work was killed": (
        ONCE | {"background_failure": processes.Failure(77, -9)},
        NOW,
        137,
        "77 was killed by SIGKILL",
    ),
    "background work is ignored": (ONCE | ORPHAN | CLOSE, AS_SUCCESS, 0, ""),
    "lease was ending": (EXPIRING, NOW, 75, "11:59: job was terminated because a could not be renewed"),
    "lease ended": (EXPIRED | {"answer": Answer.LOST}, NOW, 75, "a was lost because it could not be renewed; job was"),
    "lease was ending within the minimum": (EXPIRING | MINIMUM, NEVER, 75, "could not be renewed"),
    "lease was ending with a lock delay": (EXPIRING | {"has_lock_delay": True}, NEVER, 75, "could not be renewed"),
    "break with a lock delay": (BROKEN | {"has_lock_delay": True}, NOW, 75, "job was killed"),
    "break": (ONCE | TRUST | BROKEN, NOW, 75, "11:59: the lock a was lost; job was killed"),
    "break within the minimum": (BROKEN | MINIMUM, NOW, 75, "job was killed"),
    "break with survivors": (BROKEN | {"has_survivors": True}, NEVER, 75, "its processes may still be running"),
    "work of another user": (UNKILLED, NOW, 75, "job kept running, and has now exited"),
    "time limit": (LIMIT | {"code": 143}, NOW, 124, "12:00: job was stopped at its time limit of 2h"),
    "time limit although trusted": (ONCE | TRUST | LIMIT, NOW, 124, "so a (key v1) is not recorded as done"),
    "time limit within the minimum": (LIMIT | MINIMUM, AFTER_MINIMUM, 124, "time limit"),
    "time limit with a lock delay": (LIMIT | {"has_lock_delay": True}, NEVER, 124, "The lock is left to expire"),
    "killed watchdog with a lock delay": ({"lost_helper": "watchdog", "has_lock_delay": True}, NEVER, 137, "to expire"),
    "time limit and break": (LIMIT | BROKEN, NOW, 75, "the lock a was lost; job was killed"),
    "crash": (ONCE | CRASH, NOW, 137, "job exited with 137, which stands for SIGKILL, so the processes that it left"),
    "crash with a running launcher": (SRUN | CRASH | {"has_stopped_launcher": True}, NEVER, 137, "is left to expire"),
    "crash after a launcher has exited": (SRUN | CRASH, NOW, 137, "may still be running"),
    "crash with a launcher during a break": (SRUN | CRASH | {"is_being_broken": True}, NEVER, 137, "left to expire"),
    "killed watchdog": ({"lost_helper": "watchdog", "code": 137}, NOW, 137, "the watchdog of job was killed"),
    "killed witness": (ONCE | {"lost_helper": "witness"}, NOW, 137, "the witness of job was killed"),
    "launcher succeeded": (ONCE | SRUN, AS_SUCCESS, 0, ""),
    "launcher failed": (SSH | {"code": 128}, NOW, 128, ""),
    "launcher and break": (SRUN | BROKEN, NEVER, 75, "elsewhere with srun may still be running"),
    "launcher and ending lease": (SSH | EXPIRING, NEVER, 75, "elsewhere with ssh may still be running"),
    "launcher and time limit": (SRUN | LIMIT, NEVER, 124, "may still be running. The lock is left to expire"),
    "launcher and killed watchdog": (SSH | {"lost_helper": "watchdog"}, NEVER, 137, "may still be running"),
    "stopped launcher": (SSH | STOPPED | {"code": 255}, NOW, 255, "may still be running, without the lock a"),
    "stopped launcher that ends its tasks": (SRUN | STOPPED | {"code": 143}, NOW, 143, ""),
    "killed launcher": (SRUN | {"code": 137}, NOW, 137, "may still be running, without the lock a"),
    "stopped launcher and break": (SSH | {"code": 143, "is_being_broken": True}, NEVER, 143, "may still be running"),
    "stopped launcher and lock delay": (SSH | {"code": 143, "has_lock_delay": True}, NEVER, 143, "may still be"),
    "submission": (SBATCH, NOW, 0, "sbatch only submits a job. The job runs without the lock a."),
    "intended submission": (SBATCH | CLOSE, NOW, 0, ""),
    "failed submission": (ONCE | SBATCH | {"code": 1}, NOW, 1, ""),
    "recorded submission": (ONCE | SBATCH | CLOSE, AS_SUCCESS, 0, "a (key v1) counts as done even if the job fails"),
    "intended recorded submission": (ONCE | SBATCH | TRUST, AS_SUCCESS, 0, ""),
    "release finds a loss": ({"answer": Answer.LOST}, NOW, 75, "12:00: the lock a was lost, before job exited"),
    "loss within the minimum": (MINIMUM | {"answer": Answer.LOST_LATER}, AFTER_MINIMUM, 0, "before --at-least was"),
    "release fails": ({"answer": Answer.FAILED, "code": 3}, NOW, 3, "a was not released, and will expire: no leader"),
    "success is too late": (ONCE | {"answer": Answer.LOST}, AS_SUCCESS, 75, "may run again: the lock a was lost"),
    "success is refused": (ONCE | {"answer": Answer.FAILED, "loss": ""}, AS_SUCCESS, 75, "may run again: no leader"),
    "success is in doubt": (ONCE | {"answer": Answer.UNKNOWN}, AS_SUCCESS, 75, "To find out: lockd runs list a"),
}


@pytest.mark.parametrize(("facts", "release", "code", "message"), ROWS.values(), ids=ROWS)
def test_facts_decide_the_release_the_exit_code_and_the_message(facts, release, code, message):
    outcome = decide(PLAIN._replace(**facts))
    said = "\n".join([*outcome.notes, outcome.error]).strip()
    assert (outcome.release, outcome.code) == (release, code)
    assert message in said if message else not said


@pytest.mark.slow
def test_no_combination_of_facts_gives_a_false_success_or_confirms_a_doubtful_stop():
    helpers = [{"lost_helper": name} for name in ("witness", "watchdog")]
    endings: list[Any] = [{}, EXPIRING, EXPIRED, BROKEN, LIMIT, CRASH | {"has_stopped_launcher": True}, *helpers]
    options: list[Any] = [ONCE, TRUST, CLOSE, MINIMUM, STOPPED, SRUN, {"has_survivors": True}, {"code": 3}]
    for ending, *chosen in product(endings, *(({}, option) for option in options)):
        facts = PLAIN._replace(**{key: value for each in (ending, *chosen) for key, value in each.items()})
        planned = decide(facts._replace(answer=Answer.OK))
        if ending or facts.code or (facts.stopped_by and not facts.trusts_exit_code):
            assert planned.release is not AS_SUCCESS, facts
        if ending and (facts.launchers or facts.has_survivors):
            assert planned.release is NEVER, facts
        for answer in Answer:
            outcome = decide(facts._replace(answer=answer))
            assert (outcome.release, outcome.notes[: len(planned.notes)]) == (planned.release, planned.notes), facts
            if facts.work:
                assert (outcome.code == 0) == (outcome.release is AS_SUCCESS and answer is Answer.OK), facts
