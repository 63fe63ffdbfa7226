"""Tests Report, Timeline, Blockers and Activity on a node: results, access, bad input, limits and gaps in history."""

import asyncio
import json
from functools import cache, partial
from typing import Any

import pytest

from lockd.history import records as stored
from lockd.server.reports import steps, timeline
from lockd.server.services.reports import CALLS_MAX, DAY_MS
from lockd.serving.http.messages import to_json, to_json_in_steps
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import ADMIN, AUTH, CI, READER, ask
from tests.support.eventually import async_eventually
from tests.support.night import CULPRIT, CULPRIT_HELD_MS, CULPRIT_LOCK, DELAYED, HOUR_MS, MINUTE_MS, Night
from tests.support.node import Node, Refusal, running, running_with_http


@cache
def night() -> Night:
    return Night(2_000, names=20)


@pytest.mark.slow
async def test_report_and_blockers_identify_the_holder_that_delayed_a_job() -> None:
    made_up = night()

    async with running_with_http(records=made_up.records()) as (_, http):

        async def get(path: str, **params: str) -> Any:
            return (await http.get(path, params=params)).raise_for_status().json()

        report = await get("/v1/report")
        first, totals = report["holders"][0], report["totals"]
        assert (first["owner"], first["worst"]["durationMs"]) == (CULPRIT, str(CULPRIT_HELD_MS))
        assert first["worst"]["beganUnixMs"] == str(made_up.from_unix_ms + made_up.culprit_began_ms)
        assert report["names"][0]["name"] == CULPRIT_LOCK
        assert {"db/*/load", "db/orders/*"} <= {row["name"] for row in report["patterns"]}
        waited_ms = sum((each.granted_ms or each.ended_ms) - each.asked_ms for each in made_up.requests)
        assert (totals["holds"], totals["waitedMs"], totals["unattributedMs"]) == ("2000", str(waited_ms), "0")
        assert report["coverage"]["complete"]

        (row,) = (await get("/v1/timeline", groupBy="BY_OWNER", ownerContains="INVOICES"))["rows"]
        wait = row["spans"][0]
        assert (row["label"], wait["kind"], wait["end"]) == (DELAYED, "SPAN_WAIT", "EVENT_GRANTED")
        found = await get("/v1/blockers", name=wait["name"], owner=wait["owner"], beganMs=wait["beganMs"])
        assert [(each["owner"], each["causedWaitMs"]) for each in found["holders"]] == [(CULPRIT, "2340000")]


async def test_contention_report_matches_the_lock_requests_made_to_a_real_node() -> None:
    async with running() as node:
        ann = await node.lock("db/a", owner="ann", reason="load")
        assert (await node.lock("db/a", owner="eve", wait_ms=20)).outcome == pb.TIMED_OUT
        waiting = asyncio.ensure_future(node.lock("db/a", owner="bob", wait_ms=60_000))
        await node.waiters("db/a", 1)
        in_progress = await node.call("Report")
        assert (in_progress.totals.waits, in_progress.holders[0].worst.ended_unix_ms) == (2, 0)
        await node.lock("other", wait_ms=0)
        assert (await node.lock("other", wait_ms=5)).outcome == pb.TIMED_OUT  # Bob has now waited for some time.
        await node.unlock(token=ann.token, force=True, owner="ops", reason="hangs")
        bob = await waiting
        await node.unlock(token=bob.token)
        report = await node.call("Report", prefix="db/")
        (timeout,), (broken,), (holder,) = report.timeouts, report.breaks, report.holders
        assert timeout.duration_ms >= 20
        assert report.totals.waited_ms == bob.waited_ms + timeout.duration_ms
        # Bob has no request ID, so nobody held the lock between its offer to him and his node's claim.
        assert holder.caused_wait_ms == report.totals.waited_ms - report.totals.unattributed_ms > timeout.duration_ms
        assert (holder.owner, holder.worst.token, holder.worst.reason) == ("ann", ann.token, "load")
        held_ms = bob.clock_ms - ann.clock_ms - report.totals.unattributed_ms
        assert (broken.by, broken.why, broken.duration_ms) == ("ops", "hangs", held_ms)
        assert (report.totals.holds, report.totals.waits, report.totals.timeouts) == (2, 2, 1)
        assert report.coverage.until_unix_ms - report.coverage.from_unix_ms == DAY_MS
        assert report.coverage.staleness.applied_index


@pytest.mark.slow
async def test_lock_timeline_supports_filtering_pagination_and_zooming() -> None:
    async with running(records=night().records()) as node:

        async def labels(**fields: Any) -> list[str]:
            return [row.label for row in (await node.call("Timeline", **fields)).rows]

        whole = await node.call("Timeline", columns=50)
        assert (whole.total_rows, whole.rows[0].label) == (20, CULPRIT_LOCK)
        assert await labels(offset=3, limit=4) == [row.label for row in whole.rows[3:7]]
        assert await labels(name="db/users/load") == ["db/users/load"]
        assert sorted(await labels(prefix="db/", name_contains="ORDERS")) == [CULPRIT_LOCK, "db/orders/vacuum"]
        assert await labels(owner_contains="batch7") == [CULPRIT_LOCK]
        assert await labels(name_contains="users", owner_contains="batch7", group_by=pb.BY_OWNER) == []
        row = whole.rows[1]
        group = next(group for group in row.merged if group.kind == pb.SPAN_HOLD)
        period = {"from_unix_ms": group.began_unix_ms, "until_unix_ms": group.ended_unix_ms}
        zoomed = await node.call("Timeline", name=row.label, columns=4_000, **period)
        assert (zoomed.merged_spans, zoomed.rows[0].holds) == (0, group.count)
        assert json.loads(to_json(whole)) == json.loads(await to_json_in_steps(whole))


async def test_lock_timeline_owner_filter_requires_an_exact_match() -> None:
    async with running() as node:

        async def labels(**fields: Any) -> list[str]:
            return sorted(row.label for row in (await node.call("Timeline", **fields)).rows)

        for name, owner in {"a": "job@host:12", "b": "job@host:123", "c": "JOB@host:12", "d": ""}.items():
            await node.lock(name, owner=owner)
        assert (await node.lock("b", owner="job@host:12", wait_ms=5)).outcome == pb.TIMED_OUT
        assert await labels() == ["a", "b", "c", "d"]
        assert await labels(owner="job@host:12") == ["a", "b"]
        assert await labels(owner="job@host:12", group_by=pb.BY_OWNER) == ["job@host:12"]
        assert await labels(owner="job@host:12", owner_contains="123") == []
        assert await labels(owner="job") == []
        assert await labels(without_owner=True) == ["d"]


@pytest.mark.slow
@pytest.mark.parametrize("bar_bytes", [timeline.BAR_BYTES, 20])
async def test_lock_timeline_stays_within_its_size_limit_and_keeps_the_longest_interval(
    monkeypatch: pytest.MonkeyPatch, bar_bytes: int
) -> None:
    monkeypatch.setattr(timeline, "BARS_MAX", 400)
    monkeypatch.setattr(timeline, "BAR_BYTES", bar_bytes)

    async with running(records=night().records()) as node:
        rows = (await node.call("Timeline", columns=4_000)).rows
        assert sum(len(row.spans) + len(row.merged) for row in rows) <= 400
        assert sum(span.ByteSize() for row in rows for span in row.spans) <= 400 * bar_bytes
        assert all(len(row.spans) + sum(each.count for each in row.merged) == row.holds + row.waits for row in rows)
        assert CULPRIT in [span.owner for span in rows[0].spans]


@pytest.mark.slow
async def test_lock_usage_report_excludes_cluster_downtime_from_hold_durations() -> None:
    made_up, records = night(), night().records()
    # The cluster was down for an hour in the middle of the culprit's hold.
    down_ms = made_up.culprit_began_ms + 10 * MINUTE_MS
    up_unix_ms = made_up.from_unix_ms + down_ms
    records[stored.number_key(stored.WALL, 0)] = stored.encode_number(made_up.from_unix_ms - HOUR_MS)
    records[stored.number_key(stored.WALL, down_ms)] = stored.encode_number(up_unix_ms)

    async with running(records=records) as node:
        worst = (await node.call("Report")).holders[0].worst
        assert (worst.duration_ms, worst.ended_unix_ms - worst.began_unix_ms) == (40 * MINUTE_MS, 100 * MINUTE_MS)
        for until_unix_ms, held_ms in ((up_unix_ms - MINUTE_MS, 0), (up_unix_ms + MINUTE_MS, MINUTE_MS)):
            period = {"from_unix_ms": up_unix_ms - 30 * MINUTE_MS, "until_unix_ms": until_unix_ms}
            assert (await node.call("Report", prefix=CULPRIT_LOCK, **period)).totals.held_ms == held_ms
            buckets = (await node.call("Activity", prefix=CULPRIT_LOCK, **period)).buckets
            assert {bucket.held for bucket in buckets} == {1}


async def test_reports_show_only_locks_within_the_callers_prefixes() -> None:
    async with running(auth=AUTH) as node:
        await ask(node, ADMIN, "Lock", name="secret", owner="spy")
        wants = [pb.Want(name="secret"), pb.Want(name="ci/x")]
        assert (await ask(node, ADMIN, "Lock", wants=wants, owner="both", wait_ms=5)).outcome == pb.TIMED_OUT
        assert (await ask(node, READER, "Report")).holders[0].owner == "spy"
        report = await ask(node, CI, "Report")
        (wait,) = report.timeouts
        assert (wait.name, wait.other_names, report.totals.unattributed_ms) == ("ci/x", 0, wait.duration_ms)
        blockers = await ask(node, CI, "Blockers", name="ci/x", owner="both", began_ms=wait.began_ms)
        assert blockers.wait == wait
        timelines = [await ask(node, CI, "Timeline", prefix="c", group_by=by) for by in (pb.BY_LOCK, pb.BY_OWNER)]
        for response in (report, blockers, *timelines):
            assert "secret" not in str(response)
            assert "spy" not in str(response)
        assert sum(bucket.grants for bucket in (await ask(node, CI, "Activity")).buckets) == 0
        for call, field in (("Report", "prefix"), ("Activity", "prefix"), ("Timeline", "name"), ("Blockers", "name")):
            with pytest.raises(Refusal, match="PERMISSION_DENIED"):
                await ask(node, CI, call, **{field: "secret"})
            with pytest.raises(Refusal, match="UNAUTHENTICATED"):
                await ask(node, "w" * 40, call, **{field: "ci/x"})


async def test_reports_hide_a_non_tree_lock_above_the_callers_prefix() -> None:
    async with running(auth=AUTH) as node:
        await ask(node, ADMIN, "Lock", name="ci", owner="spy")
        await ask(node, ADMIN, "Lock", name="ci", owner="late", wait_ms=5)
        (wait,) = (await ask(node, READER, "Report")).timeouts
        assert (await ask(node, CI, "Report")).totals == pb.ReportTotals()
        assert not (await ask(node, CI, "Blockers", name="ci", owner="late", began_ms=wait.began_ms)).HasField("wait")


BAD_INPUT: list[tuple[str, dict[str, Any], str]] = [
    ("Report", {"limit": 101}, "limit is 101; it must be 1 to 100, or 0 for 10"),
    ("Report", {"prefix": "x" * 513}, "prefix has 513 bytes; the limit is 512"),
    ("Report", {"prefix": "a\0"}, "prefix has the control character U+0000 at position 2"),
    ("Report", {"duration_ms": 2**64 - 1}, f"duration_ms is {2**64 - 1}; the limit is 2678400000 (31 days)"),
    ("Report", {"from_unix_ms": 5, "duration_ms": 1}, "duration_ms cannot be combined with from_unix_ms"),
    (
        "Report",
        {"from_unix_ms": 5, "until_unix_ms": 5},
        "from_unix_ms is 5; it must be earlier than the end of the period, 5",
    ),
    ("Activity", {"from_unix_ms": 2**64 - 1}, f"from_unix_ms is {2**64 - 1}; it must be in the past"),
    ("Activity", {"buckets": 501}, "buckets is 501; it must be 1 to 500, or 0 for 120"),
    ("Timeline", {"name": "a", "prefix": "b"}, "name cannot be combined with prefix"),
    ("Timeline", {"limit": 201}, "limit is 201; it must be 1 to 200, or 0 for 50"),
    ("Timeline", {"offset": 10_001}, "offset is 10001; the limit is 10000"),
    ("Timeline", {"columns": 4_001}, "columns is 4001; it must be 1 to 4000, or 0 for 1000"),
    ("Timeline", {"group_by": 7}, "group_by is 7; it must be BY_LOCK or BY_OWNER"),
    ("Timeline", {"owner": "x" * 257}, "owner has 257 bytes; the limit is 256"),
    ("Timeline", {"owner": "ann", "without_owner": True}, "without_owner cannot be combined with owner"),
    ("Timeline", {"owner_contains": "x" * 257}, "owner_contains has 257 bytes; the limit is 256"),
    ("Timeline", {"name_contains": "\n"}, "name_contains has the control character U+000A"),
    ("Blockers", {}, "name is empty; it must have 1 to 512 bytes"),
]


async def test_invalid_contention_report_request_is_refused_with_the_field_name_and_limit() -> None:
    async with running() as node:
        for call, fields, message in BAD_INPUT:
            with pytest.raises(Refusal, match="INVALID_ARGUMENT") as refusal:
                await node.call(call, **fields)
            assert message in refusal.value.message


async def test_reports_accept_extreme_but_valid_time_ranges() -> None:
    periods = [{"from_unix_ms": 1}, {"until_unix_ms": 1}, {"until_unix_ms": 2**64 - 1}, {"duration_ms": 1}]

    async with running() as node:
        await node.lock("a")
        for period, holds in zip(periods, (1, 0, 1, 1), strict=True):
            assert (await node.call("Report", **period)).totals.holds == holds
            assert (await node.call("Timeline", **period)).total_rows == holds
            assert len((await node.call("Activity", **period)).buckets) == 120
        for began_ms in (0, 2**64 - 1):
            assert not (await node.call("Blockers", name="a", began_ms=began_ms)).HasField("wait")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "message"), [("source.MEMORY_MAX_BYTES", "MiB of memory"), ("steps.CPU_MAX_S", "s of CPU time")]
)
async def test_contention_report_that_exceeds_its_memory_or_cpu_limit_is_refused(
    monkeypatch: pytest.MonkeyPatch, limit: str, message: str
) -> None:
    async with running(records=night().records()) as node:
        with monkeypatch.context() as patch, pytest.raises(Refusal, match=f"{message}; use a longer prefix"):
            patch.setattr(steps, "STEP_S", 0)
            patch.setattr(f"lockd.server.reports.{limit}", 0)
            await node.call("Report")
        assert (await node.call("Report")).totals.holds == 2_000


@pytest.mark.slow
async def test_too_many_concurrent_usage_reports_are_refused_without_blocking_lock_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: list[Any] = []

    def endless(selection: object, _limit: int) -> steps.Steps[None]:
        started.append(selection)
        while True:
            yield

    monkeypatch.setattr("lockd.server.services.reports.report", endless)

    async def is_answered(node: Node) -> Any:
        try:
            return bool((await node.call("Activity")).buckets)
        except Refusal:
            return False

    async with running(records=night().records()) as node:
        calls = [asyncio.ensure_future(node.call("Report")) for _ in range(CALLS_MAX)]
        (refused,), waiting = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        assert "LIMIT_REACHED: reports: this caller has 8 of 9, and the rest is reserved" in str(refused.exception())
        await async_eventually(lambda: started)
        assert (await node.lock("a")).outcome == pb.GRANTED
        assert (len(started), len(started[0].holds)) == (1, 2_000)
        for call in waiting:
            call.cancel()
        assert await async_eventually(partial(is_answered, node))
