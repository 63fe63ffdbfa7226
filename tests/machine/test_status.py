"""Tests which state a run or a scheduled job is reported to be in."""

from typing import Any, get_args

import pytest
from msgspec.structs import replace

from lockd.machine.commands import Failure
from lockd.machine.status import JobState, RunState, job_status, run_state
from lockd.machine.tables import Due, Intervention, Job, Run
from lockd_client import runs
from lockd_client.proto import lockd_pb2 as pb

NOW_MS = 1_000
ADMIN = Intervention(reason="repairs", by="bo", by_identity="", since_ms=1, since_unix_ms=1, until_ms=NOW_MS + 1)
HELD: dict[str, Any] = {"attempts": 1}
ENDED = HELD | {"until_ms": 2 * NOW_MS}
UNSTARTED = ENDED | {"failure": Failure.NOT_STARTED}


def run(fields: dict[str, Any]) -> Run:
    return Run(name="report", key="monday", **fields)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, RunState.NOT_YET_RUN),
        (HELD, RunState.RUNNING),
        (HELD | {"failure": Failure.EXIT_CODE}, RunState.RUNNING),
        (HELD | {"succeeded": True}, RunState.SUCCEEDED),
        (HELD | {"cancelled": ADMIN}, RunState.STOPPING),
        (ENDED, RunState.FAILED),
        (ENDED | {"cancelled": ADMIN}, RunState.CANCELLED),
        (UNSTARTED, RunState.FAILED),
        (UNSTARTED | {"paused": ADMIN}, RunState.SKIPPED),
        (UNSTARTED | {"paused": ADMIN, "cancelled": ADMIN}, RunState.CANCELLED),
    ],
)
def test_state_of_a_run_follows_its_last_attempt(fields, expected):
    assert run_state(run(fields)) is expected


@pytest.mark.parametrize(
    "fields",
    [
        ENDED,
        ENDED | {"failure": Failure.EXIT_CODE, "failure_code": 3},
        UNSTARTED | {"attempts": 2},
        UNSTARTED | {"failure_code": 127},
    ],
)
def test_failed_run_stays_failed_when_a_pause_skips_its_retry(fields):
    assert run_state(run(fields | {"paused": ADMIN})) is RunState.FAILED


@pytest.mark.parametrize(
    ("job", "overdue_ms", "expected"),
    [
        (Job(last=run({})), NOW_MS, JobState.NOT_YET_RUN),
        (Job(last=run({})), NOW_MS - 1, JobState.OVERDUE),
        (Job(last=run({}), pause=ADMIN), NOW_MS, JobState.PAUSED),
        (Job(last=run(HELD)), NOW_MS, JobState.RUNNING),
        (Job(last=run(HELD), is_retrying=True), NOW_MS, JobState.FAILED),
        (Job(last=run(HELD | {"cancelled": ADMIN}), is_retrying=True), NOW_MS, JobState.STOPPING),
        (Job(last=run(ENDED | {"cancelled": ADMIN})), NOW_MS, JobState.CANCELLED),
        (Job(last=run(ENDED)), NOW_MS, JobState.FAILED),
        (Job(last=run(ENDED)), NOW_MS - 1, JobState.OVERDUE),
        (Job(last=run(ENDED | {"succeeded": True})), NOW_MS, JobState.SUCCEEDED),
    ],
)
def test_state_of_a_job_is_the_first_that_applies(job, overdue_ms, expected):
    assert job_status(job, overdue_ms, NOW_MS).state is expected


@pytest.mark.parametrize(
    ("states", "wire", "words"), [(RunState, pb.RunState, runs.RunState), (JobState, pb.JobState, runs.JobState)]
)
def test_machine_protocol_and_client_have_the_same_states(states, wire, words):
    on_the_wire = [name.partition("_")[2] for name in wire.keys()[1:]]
    assert set(on_the_wire) == {state.name for state in states}
    assert on_the_wire == [word.upper() for word in get_args(words)]


def test_job_that_was_overdue_before_a_pause_has_been_so_since_then_once_it_is_resumed():
    pause = replace(ADMIN, since_ms=500, until_ms=900, until_unix_ms=10_900)
    job = Job(last=run(ENDED), expected=Due(100, 10_100, 50), pause=pause)
    paused, resumed = (job_status(job, pause.until_ms, clock_ms) for clock_ms in (800, 1_000))
    assert (paused.overdue_by_ms, paused.overdue_unix_ms) == (0, 10_900)
    assert (resumed.overdue_by_ms, resumed.overdue_unix_ms) == (850, 10_150)
