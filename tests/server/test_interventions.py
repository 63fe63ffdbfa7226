"""Tests cancelling runs and pausing jobs over gRPC and HTTP, and what the history and the audit log keep of it."""

from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.machine.constants import DAY_MS
from lockd_client.proto import lockd_pb2 as pb
from tests.server.calls import ask, refused
from tests.server.modes import AUTH, LEAD, OPS, TEAM, TTL_MS
from tests.support.node import running, running_with_http

DAILY: dict[str, Any] = {"name": "db/team/a", "mode": pb.ONCE, "key": "k", "schedule": "@daily", "due_in_ms": DAY_MS}
CANCEL: dict[str, Any] = {"name": "db/team/a", "key": "k", "reason": "hangs", "owner": "bo@desk"}
PAUSE: dict[str, Any] = {"name": "db/team/a", "duration_ms": DAY_MS, "reason": "repairs", "owner": "bo@desk"}
CALLS = {"CancelRun": CANCEL, "PauseJob": PAUSE, "ResumeJob": {"name": "db/team/a"}}


async def test_interventions_are_in_the_history_and_the_audit_log_but_are_no_waits_in_a_report():
    async with running(auth=AUTH) as node:
        await ask(node, "Lock", TEAM, **DAILY)
        with capture_logs() as logs:
            for method, fields in CALLS.items():
                await ask(node, method, OPS, **fields)
        entries = (await ask(node, "History", OPS, name="db/team/a")).entries
        timeline = await ask(node, "Timeline", OPS, prefix="db/team/")
    assert [(each.end, each.why, each.key, each.pause_ms) for each in entries] == [
        (pb.EVENT_RESUMED, "", "", 0),
        (pb.EVENT_PAUSED, "repairs", "", DAY_MS),
        (pb.EVENT_BROKEN, "hangs", "k", 0),
        (pb.EVENT_CANCELLED, "hangs", "k", 0),
    ]
    assert {each.by_identity for each in entries} == {"ops"}
    assert [each["event"] for each in logs if each.get("name") == "db/team/a"] == [
        "run cancelled",
        "periodic job paused",
        "periodic job resumed",
    ]
    assert [span.kind for row in timeline.rows for span in row.spans] == [pb.SPAN_HOLD]


async def test_repeated_cancel_reports_how_the_holder_has_stopped():
    holder, cancel = ({"client": letter * 16, "sequence": 1, "not_after_ms": DAY_MS} for letter in (b"h", b"c"))
    async with running() as node:
        grant = await node.call("Lock", **DAILY, ttl_ms=TTL_MS, in_use=True, request=holder)
        first = await node.call("CancelRun", **CANCEL, request=cancel)
        await node.unlock(token=grant.token, request=holder | {"sequence": 2})
        last = await node.call("CancelRun", **CANCEL, request=cancel)
        later = await node.call("Lock", **DAILY)
    assert (first.cancelled, first.outcome, first.run.held) == (True, pb.STOPPING, True)
    assert (last.cancelled, last.outcome, last.confirmed) == (True, pb.RELEASED, True)
    assert (later.outcome, later.run.cancelled.reason) == (pb.ATTEMPTS_EXHAUSTED, "hangs")
    assert [each.run.state for each in (grant, first, last)] == [pb.RUN_RUNNING, pb.RUN_STOPPING, pb.RUN_CANCELLED]


async def test_job_is_paused_and_resumed_over_http():
    async with running_with_http() as (_, http):
        grant = (await http.post("/v1/lock", json=DAILY)).json()
        await http.post("/v1/unlock", json={"token": grant["token"], "succeeded": True})
        job = (await http.post("/v1/periodic-jobs/pause", json=PAUSE)).json()["job"]
        skipped = (await http.post("/v1/lock", json=DAILY | {"key": "next"})).json()
        forgetting = await http.delete("/v1/runs", params={"name": "db/team/a", "job": "true"})
        metrics = (await http.get("/metrics")).text
        resumed = (await http.post("/v1/periodic-jobs/resume", json={"name": "db/team/a"})).json()
        cancelled = (await http.post("/v1/runs/cancel", json=CANCEL)).json()
    assert job["paused"]
    assert (job["state"], resumed["job"]["state"]) == ("JOB_PAUSED", "JOB_SUCCEEDED")
    assert skipped["run"]["state"] == "RUN_SKIPPED"
    assert int(job["pause"]["untilUnixMs"]) - int(job["pause"]["sinceUnixMs"]) == DAY_MS
    assert (skipped["outcome"], skipped["run"]["paused"]["reason"]) == ("ATTEMPTS_EXHAUSTED", "repairs")
    assert forgetting.status_code == 409
    assert "resume it first" in forgetting.text
    assert "lockd_periodic_jobs_paused 1.0" in metrics
    assert 'lockd_periodic_job_paused{name="db/team/a"} 1.0' in metrics
    assert (resumed["resumed"], resumed["job"]["paused"], resumed["job"]["failed"]) == (True, False, False)
    assert (cancelled["cancelled"], cancelled["run"]["succeeded"]) == (False, True)


@pytest.mark.parametrize(
    ("method", "change", "expected"),
    [
        ("CancelRun", {"key": ""}, "key is empty"),
        ("CancelRun", {"reason": " "}, "reason is empty"),
        ("PauseJob", {"reason": ""}, "reason is empty"),
        ("PauseJob", {"duration_ms": 0}, "duration_ms is missing"),
        ("PauseJob", {"duration_ms": 2**63}, "duration_ms is"),
    ],
)
async def test_invalid_intervention_is_refused_with_its_cause(method, change, expected):
    async with running() as node:
        assert expected in (await refused(node, method, **CALLS[method] | change)).message


async def test_admin_with_prefixes_can_intervene_only_under_them():
    async with running(auth=AUTH) as node:
        for method, fields in CALLS.items():
            await ask(node, method, LEAD, **fields)
            refusal = await refused(node, method, LEAD, **fields | {"name": "db/other/a"})
            assert refusal.reason == "PERMISSION_DENIED"


async def test_only_an_admin_undoes_a_cancellation_and_the_history_says_who():
    run = {"name": "db/team/a", "key": "k"}
    async with running(auth=AUTH) as node:
        await ask(node, "Lock", TEAM, **DAILY)
        await ask(node, "CancelRun", OPS, **CANCEL)
        refusal = await refused(node, "ForgetRun", TEAM, **run)
        assert (await ask(node, "ForgetRun", TEAM, prefix="db/team/")).kept == 1
        assert (await ask(node, "ForgetRun", LEAD, **run, owner="cy@desk")).forgotten
        entry = (await ask(node, "History", OPS, name="db/team/a")).entries[0]
    assert refusal.reason == "PERMISSION_DENIED"
    assert "ops cancelled the run; only an admin may forget it" in refusal.message
    assert (entry.end, entry.key, entry.by, entry.by_identity) == (pb.EVENT_UNCANCELLED, "k", "cy@desk", "lead")
