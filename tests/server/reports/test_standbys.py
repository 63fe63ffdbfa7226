"""Tests that reports leave out the hosts that stand by for a scheduled job, and count every other wait."""

import asyncio

import pytest

from lockd_client.proto import lockd_pb2 as pb
from tests.support.node import Node, running

pytestmark = pytest.mark.slow

ONCE = {"mode": pb.ONCE, "key": "monday", "ttl_ms": 600_000}
EVERY = ONCE | {"period_ms": 86_400_000}
CRON = ONCE | {"schedule": "@daily", "due_in_ms": 86_400_000}
ONE_ATTEMPT = CRON | {"max_attempts": 1}
OVERLAPPING = CRON | {"overlap": True}


async def counted_waits(node: Node) -> int:
    """Returns the number of waits for the job, on which the report and the console's timeline must agree."""
    report = await node.call("Report", prefix="backup")
    timeline = await node.call("Timeline", name="backup")
    assert sum(row.waits for row in timeline.rows) == report.totals.waits
    assert report.coverage.standby_waits == 1 - report.totals.waits
    assert timeline.coverage.standby_waits == report.coverage.standby_waits
    by_lock = await node.call("Timeline", prefix="backup")
    waited_for = [(row.label, row.waits) for row in by_lock.rows if row.waits]
    assert waited_for == [(row.name, row.waits) for row in report.names]
    assert len(waited_for) == report.totals.waits
    return int(report.totals.waits)


@pytest.mark.parametrize(
    ("holder", "waiter", "succeeds", "during", "after"),
    [
        pytest.param(CRON, CRON, True, 0, 0, id="standby for a schedule"),
        pytest.param(EVERY, EVERY, True, 0, 0, id="standby for a period"),
        pytest.param(OVERLAPPING, OVERLAPPING, True, 0, 0, id="standby for overlapping runs"),
        pytest.param(ONE_ATTEMPT, ONE_ATTEMPT, False, 0, 0, id="standby without an attempt left"),
        pytest.param(CRON, CRON, False, 0, 1, id="standby that takes over"),
        pytest.param(OVERLAPPING, OVERLAPPING, False, 0, 1, id="standby that takes over an overlapping run"),
        pytest.param({}, OVERLAPPING, False, 1, 1, id="overlapping run behind a plain holder"),
        pytest.param(CRON, CRON | {"key": "tuesday"}, True, 1, 1, id="next run"),
        pytest.param({}, CRON, False, 1, 1, id="job behind a plain holder"),
        pytest.param(CRON, {}, True, 1, 1, id="plain waiter behind a job"),
        pytest.param(ONCE, ONCE, True, 1, 1, id="caller that waits for a result"),
    ],
)
async def test_wait_counts_unless_its_host_only_stands_by(holder, waiter, succeeds, during, after):
    async with running() as node:
        held = await node.lock("backup", **holder)
        waiting = asyncio.ensure_future(node.lock("backup", wait_ms=-1, **waiter))
        await node.waiters("backup", 1)
        await node.lock("other")
        assert (await node.lock("other", wait_ms=5)).outcome == pb.TIMED_OUT  # The cluster's clock has now advanced.
        assert await counted_waits(node) == during

        await node.unlock(token=held.token, succeeded=succeeds)
        await waiting
        assert await counted_waits(node) == after


async def test_wait_of_a_standby_host_in_the_history_can_be_looked_up_with_its_blocker():
    async with running() as node:
        held = await node.lock("backup", owner="web1", **CRON)
        waiting = asyncio.ensure_future(node.lock("backup", owner="web2", wait_ms=-1, **CRON))
        await node.waiters("backup", 1)
        await node.lock("other")
        await node.lock("other", wait_ms=5)
        await node.unlock(token=held.token, succeeded=True)
        await waiting
        [wait] = [each for each in (await node.call("History", name="backup")).entries if not each.token]
        found = await node.call("Blockers", name="backup", owner="web2", began_ms=wait.began_ms)
        elsewhere = await node.call("Report", prefix="other")
    assert found.wait.why == "done"
    assert [hold.owner for hold in found.holders] == ["web1"]
    assert elsewhere.coverage.standby_waits == 0
