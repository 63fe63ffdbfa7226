"""Tests run records and periodic jobs over gRPC."""

import asyncio
import time
from typing import Any

from structlog.testing import capture_logs

from lockd.machine.constants import DAY_MS
from lockd.machine.versions import RUNS
from lockd_client.proto import lockd_pb2 as pb
from tests.server.calls import ask, refused
from tests.server.modes import AUTH, LEAD, OPS, TEAM, TTL_MS
from tests.support.eventually import async_eventually
from tests.support.node import Node, running

ONCE: dict[str, Any] = {"name": "a", "mode": pb.ONCE, "key": "k"}


async def succeed(node: Node, *secret: str, **fields: Any) -> Any:
    grant = await ask(node, "Lock", *secret, **ONCE | fields)
    return (await ask(node, "Unlock", *secret, token=grant.token, succeeded=True)).run


async def test_run_once_waiters_get_the_done_outcome_after_the_second_attempt_succeeds():
    async with running() as node:
        began_ms = int(1000 * time.time())
        first = await node.call("Lock", **ONCE)
        waiting = asyncio.ensure_future(node.call("Lock", **ONCE, owner="host2", wait_ms=-1))
        found = await node.waiters("a", 1)
        assert (found.holders[0].key, found.holders[0].run_attempt, found.waiters[0].key) == ("k", 1, "k")
        async with node.stream(pb.Operation(id=1, lock=pb.LockRequest(**ONCE, wait_ms=-1))) as stream:
            assert (await stream.result()).lock.outcome == pb.QUEUED
            assert not (await node.unlock(token=first.token)).HasField("run")
            second = await waiting
            assert (second.run.attempts, second.run.held) == (2, True)
            assert (await node.call("Lock", **ONCE, max_attempts=1)).outcome == pb.ATTEMPTS_EXHAUSTED
            run = (await node.unlock(token=second.token, succeeded=True)).run
            done = (await stream.result()).lock
        assert (done.outcome, done.acquired, done.token, done.run) == (pb.DONE, False, 0, run)
        assert (run.succeeded, run.token, run.owner, run.keep_ms) == (True, second.token, "host2", 30 * DAY_MS)
        assert began_ms <= run.began_unix_ms <= run.ended_unix_ms
        assert not node.admission.caller_limits.waiting


async def test_list_runs_pages_are_sorted_by_lock_name_and_then_newest_first():
    async with running() as node:
        for name, key in ("b/1:x", "z"), ("b/2", "k"), ("b/1:x", "a"), ("a", "k"), ("c", "k"):
            await succeed(node, name=name, key=key)
        pages = [await node.call("ListRuns", prefix="b/", limit=1)]
        while pages[-1].next:
            pages.append(await node.call("ListRuns", prefix="b/", limit=1, after=pages[-1].next))
        assert [run.key for page in pages for run in page.runs] == ["a", "z", "k"]
        assert [run.key for run in (await node.call("ListRuns", name="b/1:x", key="z")).runs] == ["z"]


async def test_overdue_periodic_job_is_listed_until_forget_run_removes_it():
    async with running() as node:
        assert (await succeed(node, name="often", period_ms=1)).keep_ms == DAY_MS
        assert (await succeed(node, name="weekly", period_ms=7 * DAY_MS)).keep_ms == 14 * DAY_MS
        await async_eventually(lambda: 1000 * time.time() > node.replica.state.jobs["often"].overdue_unix_ms + 1)
        jobs = (await node.call("ListPeriodicJobs")).jobs
        assert [(job.name, job.overdue) for job in jobs] == [("often", True), ("weekly", False)]
        assert (await node.call("ForgetRun", name="often", job=True)).forgotten
        assert [job.name for job in (await node.call("ListPeriodicJobs")).jobs] == ["weekly"]


BAD_INPUT: list[tuple[str, dict[str, Any], str]] = [
    ("Lock", ONCE | {"key": ""}, "key is empty; the mode ONCE requires a key of 1 to 256 bytes"),
    ("Lock", ONCE | {"key": "é" * 129}, "key has 258 bytes; the limit is 256"),
    ("Lock", ONCE | {"key": "k\n"}, "key has the control character"),
    ("Lock", ONCE | {"mode": pb.SHARED}, "key is set, but the mode is SHARED"),
    ("Lock", ONCE | {"mode": pb.EXCLUSIVE}, "key is set, but the mode is EXCLUSIVE"),
    ("Lock", ONCE | {"slots": 2}, "slots is 2, but the mode is ONCE"),
    ("Lock", ONCE | {"period_ms": 7 * 3_600_000}, "period_ms is 25200000; it must divide a day"),
    ("Lock", ONCE | {"keep_ms": 9, "period_ms": 10}, "keep_ms is 9; it must be at least period_ms"),
    ("Lock", ONCE | {"keep_ms": 2**64 - 1}, "keep_ms is 18446744073709551615; the limit is"),
    ("Lock", ONCE | {"reentrant": True, "session_id": 1, "agent": "t"}, "reentrant cannot be combined with a key"),
    ("Lock", {"name": "a", "max_attempts": 1}, "max_attempts is set, but"),
    ("Lock", {"wants": [{"name": "a"}], "key": "k"}, "key is set, but the request has wants"),
    ("Lock", {"wants": [{"name": "a", "mode": pb.ONCE}]}, "wants[0].mode is ONCE"),
    ("Unlock", {"token": 1, "force": True, "succeeded": True}, "succeeded cannot be combined with force"),
    ("Convert", {"token": 1, "wants": [{"name": "held"}]}, "token belongs to a hold with a key"),
    ("ListRuns", {"key": "k"}, "name is empty"),
    ("ListRuns", {"name": "a", "prefix": "a"}, "name cannot be combined with prefix"),
    ("ListRuns", {"after": "a"}, "after is not valid"),
    ("ListPeriodicJobs", {"limit": 1001}, "limit is 1001"),
    ("ForgetRun", {"name": "a"}, "key and job are both missing"),
    ("ForgetRun", {"name": "a", "key": "k", "job": True}, "key and job are both set"),
]


async def test_invalid_run_once_request_is_refused_with_the_field_name_and_changes_nothing():
    async with running() as node:
        await node.call("Lock", **ONCE | {"name": "held"})
        for method, fields, expected in BAD_INPUT:
            refusal = await refused(node, method, **fields)
            assert (refusal.reason, refusal.message[: len(expected)]) == ("INVALID_ARGUMENT", expected)
        assert (node.replica.state.scalars.revision, len(node.replica.state.runs)) == (1, 1)


async def test_run_once_key_is_refused_until_all_nodes_support_it():
    async with running(machine_version=RUNS - 1) as node:
        assert "does not know run records" in (await refused(node, "Lock", **ONCE)).message
        assert (await refused(node, "SetQuota", prefix="a", runs=1)).reason == "OLDER_NODES"
        assert not (await node.call("ListRuns")).runs
        assert not node.replica.state.holds


async def test_reaching_the_run_once_record_limit_refuses_new_keys_but_not_existing_ones():
    async with running(runs_max=1) as node:
        grant = await node.call("Lock", **ONCE, ttl_ms=TTL_MS)
        refusal = await refused(node, "Lock", **ONCE | {"key": "new"}, wait_ms=-1)
        assert (refusal.reason, refusal.message[:16]) == ("LIMIT_REACHED", "runs_max: 1 of 1")
        assert (await node.unlock(token=grant.token, succeeded=True)).run.succeeded
        assert (await node.call("Lock", **ONCE)).outcome == pb.DONE
        await node.call("ForgetRun", name="a", key="k")
        assert (await succeed(node, key="new")).succeeded


async def test_short_lived_run_once_records_cannot_use_the_capacity_reserved_for_periodic_jobs():
    async with running(runs_max=10) as node:
        for number in range(9):
            await succeed(node, key=str(number), keep_ms=TTL_MS)
        assert "the rest is reserved" in (await refused(node, "Lock", **ONCE, keep_ms=TTL_MS)).message
        assert (await succeed(node, keep_ms=TTL_MS, period_ms=1_000)).succeeded


async def test_run_once_records_leave_half_of_the_memory_limit_to_locks():
    async with running(state_bytes_max=2**20) as node:
        await succeed(node)
        node.replica.state.run_bytes = 2**19
        assert "50% of state_bytes_max" in (await refused(node, "Lock", **ONCE | {"key": "new"})).message
        assert (await node.lock("a")).acquired


async def test_quota_limits_the_run_once_records_of_a_prefix():
    async with running() as node:
        await succeed(node)
        assert (await ask(node, "SetQuota", prefix="a", runs=1)).quota.runs == pb.QuotaBound(most=1, used=1)
        assert (await refused(node, "Lock", **ONCE | {"key": "new"})).reason == "QUOTA_REACHED"


async def test_run_once_record_can_be_deleted_only_by_its_creator_or_an_admin_of_its_prefix():
    async with running(auth=AUTH) as node:
        await succeed(node, OPS, name="db/secret")
        await succeed(node, OPS, name="db/team/ops")
        await succeed(node, TEAM, name="db/team/own")
        denied: list[tuple[str, str, dict[str, Any]]] = [
            ("Lock", TEAM, ONCE | {"name": "db/secret"}),
            ("ListRuns", TEAM, {}),
            ("ListRuns", TEAM, {"name": "db/secret", "key": "k"}),
            ("ListPeriodicJobs", TEAM, {"prefix": "db/"}),
            ("ForgetRun", LEAD, {"name": "db/secret", "key": "k"}),
            ("ForgetRun", TEAM, {"name": "db/team/ops", "key": "k"}),
        ]
        with capture_logs() as logs:
            for method, secret, fields in denied:
                assert (await refused(node, method, secret, **fields)).reason == "PERMISSION_DENIED"
            assert len((await ask(node, "ListRuns", TEAM, prefix="db/team/", after="9:db/a")).runs) == 2
            assert (await ask(node, "ForgetRun", TEAM, name="db/team/own", key="k")).forgotten
            assert (await ask(node, "ForgetRun", LEAD, name="db/team/ops", key="k")).forgotten
        assert [each["outcome"] for each in logs if each["event"] == "run forgotten"] == ["refused", "done", "done"]
