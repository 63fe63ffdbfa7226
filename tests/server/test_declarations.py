"""Tests declaring scheduled jobs over gRPC and HTTP: their listing, their permissions and their limits."""

from typing import Any

import pytest

from lockd.machine.constants import DAY_MS, DECLARATIONS_MAX
from lockd_client._rpc import runs
from lockd_client.proto import lockd_pb2 as pb
from tests.server.calls import ask, refused
from tests.server.modes import AUTH, OPS, TEAM
from tests.support.node import running, running_with_http

DUE_UNIX_MS = 4_000_000_000_000
DAILY: dict[str, Any] = {"mode": pb.ONCE, "key": "k", "schedule": "@daily", "due_in_ms": DAY_MS}


def job(name: str = "db/team/a", **change: Any) -> dict[str, Any]:
    times = {"due_in_ms": DAY_MS, "due_unix_ms": DUE_UNIX_MS, "gap_ms": DAY_MS}
    return {"name": name, "schedule": "@daily", **times, **change}


async def test_declared_job_is_listed_with_its_next_time_and_has_metrics():
    async with running_with_http() as (_, http):
        assert (await http.post("/v1/periodic-jobs", json={"jobs": [job()]})).json()["refused"] == []
        (listed,) = (await http.get("/v1/periodic-jobs")).json()["jobs"]
        metrics = (await http.get("/metrics")).text
    assert (listed["state"], listed["schedule"], listed["dueUnixMs"]) == ("JOB_NOT_YET_RUN", "@daily", str(DUE_UNIX_MS))
    assert (listed["lastAttempt"]["attempts"], listed["lastAttempt"]["schedule"]) == ("0", "")
    assert 'lockd_periodic_job_failed{name="db/team/a"} 0.0' in metrics


async def test_lock_role_declares_and_retires_jobs_only_under_its_prefixes():
    async with running(auth=AUTH) as node:
        assert (await refused(node, "DeclareJobs", TEAM, jobs=[job(), job("other")])).reason == "PERMISSION_DENIED"
        await ask(node, "DeclareJobs", TEAM, jobs=[job()])
        await ask(node, "DeclareJobs", OPS, jobs=[job("db/team/b")])
        assert (await ask(node, "ForgetRun", TEAM, name="db/team/a", job=True)).forgotten
        assert "ops declared the job" in (await refused(node, "ForgetRun", TEAM, name="db/team/b", job=True)).message


@pytest.mark.parametrize(
    ("jobs", "expected"),
    [
        ([job(), job("")], "jobs[1].name"),
        ([job("mysql://ann:secret@db/shop")], "jobs[0].name contains a password"),
        ([job(schedule="")], "jobs[0].schedule is missing"),
        ([job(gap_ms=0)], "jobs[0].gap_ms is missing"),
        ([job(due_unix_ms=2**62)], "jobs[0].due_unix_ms is"),
        ([job(allowance_ms=2**62)], "jobs[0].allowance_ms is"),
        ([job()] * (DECLARATIONS_MAX + 1), f"the limit is {runs.DECLARATIONS_MAX}"),
    ],
)
async def test_invalid_declaration_is_refused_with_its_cause(jobs, expected):
    async with running() as node:
        assert expected in (await refused(node, "DeclareJobs", jobs=jobs)).message


async def test_declared_jobs_are_limited_by_runs_max_but_take_no_room_from_a_run():
    async with running(runs_max=1) as node:
        await node.call("DeclareJobs", jobs=[job()])
        await node.call("DeclareJobs", jobs=[job()])
        assert "runs_max: 1 of 1" in (await refused(node, "DeclareJobs", jobs=[job("b")])).message
        assert (await node.call("Lock", name="b", **DAILY)).outcome == pb.GRANTED
        assert "runs_max: 1 of 1" in (await refused(node, "Lock", name="db/team/a", **DAILY)).message


async def test_new_jobs_cannot_take_the_memory_that_is_kept_for_runs():
    async with running(state_bytes_max=2**20) as node:
        await node.call("DeclareJobs", jobs=[job()])
        node.replica.state.run_bytes = 2**19 - 2**12
        assert "of state_bytes_max" in (await refused(node, "DeclareJobs", jobs=[job("b")])).message
        await node.call("DeclareJobs", jobs=[job(schedule="@weekly")])
        assert (await node.call("Lock", name="b", **DAILY)).outcome == pb.GRANTED
