"""Tests reports on nights with much routine traffic, refused attempts, outages and gaps in the history."""

import time
from contextlib import asynccontextmanager

import pytest

from lockd.config.values import HistoryLimits
from lockd.persistence.memory import MemoryStore
from lockd_client.proto import lockd_pb2 as pb
from tests.machine.driver import lock, slots, tree, unlock
from tests.server.credentials import ADMIN, AUTH, CI, ask
from tests.support.night import HOUR_MS, MINUTE_MS
from tests.support.node import running
from tests.support.recording import Recording

START = int(1000 * time.time()) - 8 * HOUR_MS


def recording(**retention):
    return Recording(MemoryStore(), START, HistoryLimits(**retention))


@asynccontextmanager
async def serving(night, **options):
    await night.save()
    async with running(records=dict(night.store.scan(b"")), **options) as node:
        yield node


def incident(night, at_ms, owner="culprit", length_ms=2_000):
    (token,) = night.entry(at_ms, lock("db/a", owner=owner), lock("db/a", owner="victim", wait_ms=-1))
    (token,) = night.entry(at_ms + length_ms, unlock(token))
    night.entry(at_ms + length_ms + 10, unlock(token))


def short_holds(night, prefix, count):
    """Adds one hold of 10 ms every second."""
    start = night.state.scalars.clock_ms
    for number in range(1, count + 1):
        (token,) = night.entry(start + 1000 * number, lock(f"{prefix}{number}"))
        night.entry(start + 1000 * number + 10, unlock(token))


def reasons(response):
    return {gap.reason for gap in response.coverage.gaps}


@pytest.mark.slow
async def test_report_keeps_contention_and_totals_after_uncontended_holds_are_pruned_from_history():
    night = recording(routine_bytes=10_000)
    incident(night, 10)
    short_holds(night, "shop/order/", 600)
    async with serving(night) as node:
        report, timeline, activity = [await node.call(call) for call in ("Report", "Timeline", "Activity")]
        assert (report.holders[0].owner, report.totals.holds, report.totals.held_ms) == ("culprit", 602, 8_010)
        assert report.coverage.complete
        assert sum(bucket.grants for bucket in activity.buckets) == 602
        assert timeline.routine[0].holds + timeline.total_rows == 601  # Only db/a has two holds.
        assert (reasons(timeline), timeline.routine[0].label) == ({pb.GAP_ROUTINE}, "shop/")
        assert (await node.call("Timeline", prefix="db/")).coverage.complete
        part = await node.call("Report", from_unix_ms=START + 90_000, until_unix_ms=START + 200_000)
        assert part.totals.holds == pytest.approx(110, abs=2)
        deeper = await node.call("Report", prefix="shop/order/1")
        assert (deeper.totals.holds, deeper.coverage.complete, reasons(deeper)) == (0, False, {pb.GAP_ROUTINE})


async def test_lock_timeline_lists_the_locks_of_a_quiet_prefix_but_only_totals_for_a_busy_one(monkeypatch):
    monkeypatch.setattr("lockd.server.reports.routine.LISTED_MAX", 20)
    night = recording()
    short_holds(night, "shop/", 50)
    short_holds(night, "cron/", 2)
    async with serving(night) as node:
        whole = await node.call("Timeline")
        assert [row.label for row in whole.rows] == ["cron/1", "cron/2"]
        assert (whole.routine[0].holds, reasons(whole)) == (50, {pb.GAP_TOO_MANY})
        for narrower in ({"name": "shop/7"}, {"name_contains": "49"}, {"until_unix_ms": START + 1_500}):
            found = await node.call("Timeline", **narrower)
            assert (found.total_rows, found.coverage.complete) == (1, True)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("held", "wanted"),
    [("a/b", ["a/b"]), (tree("a/"), ["a/b"]), (slots("a/b", of=1), [slots("a/b", of=1)]), ("a/b", ["a/a", "a/b"])],
)
async def test_report_and_timeline_name_the_holder_that_caused_lock_requests_to_be_refused(held, wanted):
    night = recording()
    (token,) = night.entry(10, lock(held, owner="hung"))
    for minute in range(1, 6):
        night.entry(minute * MINUTE_MS, lock(*wanted, owner=f"cron:{minute}"))
    night.entry(HOUR_MS, unlock(token))
    async with serving(night) as node:
        (row,) = (await node.call("Report")).refusals
        assert (row.name, row.holder.owner, row.attempts, row.first_owner) == ("a/b", "hung", 5, "cron:1")
        assert (row.first_unix_ms, row.last_unix_ms) == (START + MINUTE_MS, START + 5 * MINUTE_MS)
        assert (await node.call("Report", until_unix_ms=START + 3 * MINUTE_MS)).totals.refused == 2
        for fields, label in (({}, "a/b"), ({"group_by": pb.BY_OWNER}, "hung"), ({"owner_contains": "cron"}, "a/b")):
            row = (await node.call("Timeline", **fields)).rows[0]
            assert (row.label, row.refused, sum(group.attempts for group in row.refusals)) == (label, 5, 5)
            assert {group.holder.owner for group in row.refusals} == {"hung"}


async def test_report_counts_a_refused_lock_request_once_for_each_blocking_owner():
    async with running() as node:
        for owner in ("ann", "ann", "bob"):
            await node.lock("a", mode=pb.SHARED, owner=owner)
        await node.lock("a")
        report = await node.call("Report")
        assert {(row.holder.owner, row.holds, row.attempts) for row in report.refusals} == {
            ("ann", 2, 1),
            ("bob", 1, 1),
        }
        assert report.totals.refused == 1


async def test_report_totals_and_refused_requests_reveal_nothing_outside_the_callers_prefix():
    night = recording(routine_bytes=1)
    short_holds(night, "secret/", 20)
    short_holds(night, "ci/", 3)
    async with serving(night, auth=AUTH) as node:
        await ask(node, ADMIN, "Lock", name="secret/a", owner="spy")
        await ask(node, ADMIN, "Lock", name="secret/a")
        await ask(node, ADMIN, "Lock", wants=[pb.Want(name="secret/a"), pb.Want(name="ci/x")])
        report, timeline = await ask(node, CI, "Report"), await ask(node, CI, "Timeline")
        assert (report.totals.holds, report.totals.refused, report.refusals[0].name) == (3, 1, "ci/x")
        assert not any(word in f"{report}{timeline}" for word in ("secret", "spy"))


async def test_report_counts_a_cluster_outage_as_wait_time_but_attributes_it_to_no_holder():
    night = recording()
    (token,) = night.entry(1_000, lock("a", owner="ann"), lock("a", owner="bob", wait_ms=-1))
    night.entry(2_000)
    night.outage(20_000)
    night.entry(4_000, unlock(*night.entry(3_000, unlock(token))))
    async with serving(night) as node:
        report = await node.call("Report", until_unix_ms=START + 23_500)
        assert report.coverage.outages == [
            pb.Outage(from_unix_ms=START + 2_000, until_unix_ms=START + 22_000, certain=True)
        ]
        assert (report.totals.waited_ms, report.names[0].waited_ms) == (22_000, 22_000)
        assert (report.totals.outage_wait_ms, report.holders[0].caused_wait_ms) == (20_000, 2_000)
        found = await node.call("Blockers", name="a", owner="bob", began_ms=1_000)
        assert (found.wait.duration_ms, found.wait.outage_ms, found.unattributed_ms) == (22_000, 20_000, 20_000)
        inside = await node.call("Timeline", from_unix_ms=START + 5_000, until_unix_ms=START + 9_000)
        assert (inside.rows[0].waited_ms, inside.coverage.total_outages) == (4_000, 1)
        assert not (await node.call("Report", until_unix_ms=START + 1_500)).coverage.outages


async def test_report_from_a_leaderless_node_marks_the_latest_period_as_incomplete():
    night = recording()
    incident(night, 10)
    async with serving(night, leads=False) as node:
        report = await node.call("Report")
        assert (report.coverage.complete, reasons(report)) == (False, {pb.GAP_NO_CONTACT})
        assert report.coverage.outages[-1].ongoing
        assert (await node.call("Report", until_unix_ms=START + 1_000)).coverage.complete


@pytest.mark.parametrize(
    ("retention", "reason"), [({"notable_bytes": 500}, pb.GAP_DROPPED), ({"notable_ms": HOUR_MS}, pb.GAP_EXPIRED)]
)
async def test_report_marks_the_period_of_pruned_contention_history_as_incomplete(retention, reason):
    night = recording(**retention)
    for minute in range(1, 6):
        incident(night, minute * MINUTE_MS, "harmless", 10)
    incident(night, 3 * HOUR_MS)
    async with serving(night) as node:
        report = await node.call("Report")
        assert (report.holders[0].owner, report.coverage.complete, reasons(report)) == ("culprit", False, {reason})
        assert (await node.call("Report", from_unix_ms=report.coverage.complete_since_unix_ms + 1)).coverage.complete
        buckets = (await node.call("Activity", from_unix_ms=START, buckets=2)).buckets
        assert [bucket.complete for bucket in buckets] == [False, True]


async def test_report_from_a_follower_that_cannot_catch_up_is_marked_incomplete(monkeypatch):
    async with running(leads=False) as node:
        monkeypatch.setattr("lockd.server.services.reports.CATCH_UP_S", 0.01)
        monkeypatch.setattr(type(node.replica), "reaches_leader", True)
        report = await node.call("Report")
        assert (report.coverage.complete, reasons(report)) == (False, {pb.GAP_NO_CONTACT})


@pytest.mark.slow
async def test_report_on_hours_of_lock_polling_stays_within_its_memory_limit(monkeypatch):
    monkeypatch.setattr("lockd.server.reports.source.MEMORY_MAX_BYTES", 30_000)
    night = recording()
    (token,) = night.entry(10, lock("a", owner="primary"))
    for minute in range(1, 301):
        night.entry(minute * MINUTE_MS, lock("a", owner=f"standby:{minute}"))
    night.entry(6 * HOUR_MS, unlock(token))
    async with serving(night) as node:
        (row,) = (await node.call("Report", duration_ms=720 * HOUR_MS)).refusals
        assert (row.holder.owner, row.attempts, row.first_owner) == ("primary", 300, "standby:1")
