"""Checks the figures of reports against those that a test computes from the requests that it made."""

import random
from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import Any

import pytest

from lockd.history.view import HistoryView
from lockd.machine.commands import Mode, Want
from lockd.server.reports.activity import activity
from lockd.server.reports.blame import Blame
from lockd.server.reports.blockers import blockers
from lockd.server.reports.contention import report
from lockd.server.reports.patterns import Contention, top_patterns
from lockd.server.reports.source import Selection, Source
from lockd.server.reports.spans import Period, Scope
from lockd.server.reports.steps import Steps
from lockd.server.reports.timeline import Layout, timeline
from lockd_client.proto import lockd_pb2 as pb
from tests.machine.driver import shared
from tests.server.reports.stories import EPOCH_UNIX_MS, Expected, Story, random_story

SEEDS = range(12)
ROUNDING = 1.01
"""Shares of a millisecond are rounded, once for each mode in which a lock was wanted."""

story_of = cache(random_story)


def result_of[T](steps: Steps[T]) -> T:
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        result: T = stop.value
        return result


def with_source[T](story: Story, compute: Callable[[Source], Steps[T]]) -> T:
    assert story.history
    with HistoryView(story.history) as view:
        source = Source(view, story.state, EPOCH_UNIX_MS + story.clock_ms)
        result_of(source.open())
        return result_of(compute(source))


def computed[T](story: Story, prefix: str, start: int, stop: int, compute: Callable[[Selection], Steps[T]]) -> T:
    def load_and_compute(source: Source) -> Steps[T]:
        selection = Selection(source, Scope((prefix,)), Period(start, stop))
        yield from selection.load()
        return (yield from compute(selection))

    return with_source(story, load_and_compute)


def report_of(story: Story, prefix: str = "", start: int = 0, stop: int = 0) -> pb.ReportResponse:
    return computed(story, prefix, start, stop or story.clock_ms + 1, lambda selection: report(selection, 100))


def blame_of(story: Story) -> dict[str, int]:
    return {row.owner: row.caused_wait_ms for row in report_of(story).holders}


def views_of(seed: int) -> list[tuple[str, int, int]]:
    """Returns the prefixes and periods that are checked: everything, and parts that cut through sets and spans."""
    rng, now = random.Random(seed), story_of(seed).clock_ms + 1
    start = rng.randrange(now // 2)
    return [("", 0, now), ("", start, rng.randrange(start + 1, now)), (rng.choice(("db/", "db/a", "ex")), start, now)]


@cache
def expected_of(seed: int, view: tuple[str, int, int]) -> Expected:
    return Expected(story_of(seed), *view)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("seed", SEEDS)
def test_contention_report_matches_independently_computed_figures(seed: int) -> None:
    for view in views_of(seed):
        expected, found = expected_of(seed, view), report_of(story_of(seed), *view)
        by_hold: Counter[Any] = sum(expected.caused.values(), Counter())
        by_owner: Counter[str] = Counter()
        for hold, caused in by_hold.items():
            by_owner[hold.request.owner] += caused
        waited_ms = sum(map(expected.time_of, expected.waits))
        assert found.totals == pb.ReportTotals(
            holds=len(expected.holds),
            held_ms=sum(map(expected.time_of, expected.holds)),
            waits=len(expected.waits),
            waited_ms=waited_ms,
            unattributed_ms=int(waited_ms - by_owner.total()),
            timeouts=len(expected.ended("timeout")),
            expiries=len(expected.ended("expiry")),
            breaks=len(expected.ended("break")),
            contended_names=len(found.names),
            blocking_owners=len(by_owner),
        )
        assert {row.owner: row.caused_wait_ms for row in found.holders} == pytest.approx(by_owner, abs=0.51)
        for row in found.holders:
            own = [caused for hold, caused in by_hold.items() if hold.request.owner == row.owner]
            assert row.holds == len(own)
            assert row.worst.caused_wait_ms == pytest.approx(max(own), abs=0.51)
        names = {(row.name, row.tree): row.waited_ms for row in found.names}
        assert dict.fromkeys(expected.waited, 0) | names == pytest.approx(expected.waited, abs=ROUNDING)
        for lock in found.names:
            waits = [wait for wait in expected.waits if (lock.name, lock.tree) in expected.held_up_by(wait)]
            assert (lock.waits, lock.longest_wait_ms) == (len(waits), max(map(expected.time_of, waits)))
            assert lock.timeouts == len(set(waits) & set(expected.ended("timeout")))
        assert list(names.values()) == sorted(names.values(), reverse=True)
        caused_ms = [row.caused_wait_ms for row in found.holders]
        assert caused_ms == sorted(caused_ms, reverse=True)
        for spans, end in ((found.timeouts, "timeout"), (found.expiries, "expiry"), (found.breaks, "break")):
            listed = sorted((span.began_ms, span.duration_ms, span.owner) for span in spans)
            assert listed == sorted(
                (each.start, each.stop - each.start, each.request.owner) for each in expected.ended(end)
            )


@pytest.mark.slow
def test_random_test_data_for_reports_gives_each_hold_and_wait_statistic_a_nonzero_value() -> None:
    totals = [report_of(story_of(seed)).totals for seed in SEEDS]
    fields = {field.name for field in pb.ReportTotals.DESCRIPTOR.fields} - {
        "refused",
        "refusal_groups",
        "outage_wait_ms",
    }
    assert all(any(getattr(each, field) for each in totals) for field in fields)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow_but_first
def test_reported_blockers_of_a_lock_wait_match_the_reference_model(seed: int) -> None:
    story, expected = story_of(seed), expected_of(seed, views_of(seed)[0])
    for wait, caused in list(expected.caused.items())[::3]:
        request = pb.BlockersRequest(name=wait.wants[-1].name, owner=wait.request.owner, began_ms=wait.start)
        found = with_source(story, lambda source, request=request: blockers(source, request, Scope(("",)), 100))  # type: ignore[misc]
        assert (found.wait.name, found.wait.duration_ms) == (request.name, wait.stop - wait.start)
        by_token = {hold.request.token: share for hold, share in caused.items()}
        assert {span.token: span.caused_wait_ms for span in found.holders} == pytest.approx(by_token, abs=0.51)
        assert found.unattributed_ms == wait.stop - wait.start - caused.total()


@pytest.mark.slow_but_first
@pytest.mark.parametrize("seed", SEEDS)
def test_lock_activity_histogram_matches_the_reference_model(seed: int) -> None:
    _, start, stop = view = views_of(seed)[2]
    expected = expected_of(seed, view)
    found = computed(story_of(seed), *view, lambda selection: activity(selection, 7)).buckets
    edges = [bucket.from_unix_ms - EPOCH_UNIX_MS for bucket in found] + [stop]
    assert (len(found), edges[0]) == (7, start)
    for bucket, moments in zip(found, map(range, edges, edges[1:], strict=False), strict=True):
        for began, average, spans in (
            (bucket.grants, bucket.held, expected.holds),
            (bucket.waits, bucket.waiting, expected.waits),
        ):
            assert began == sum(span.start in moments for span in spans)
            in_progress = sum(span.start <= moment < span.stop for span in spans for moment in moments)
            assert average == pytest.approx(in_progress / len(moments))
        ends = [sum(span.stop in moments for span in expected.ended(end)) for end in ("timeout", "expiry", "break")]
        assert [bucket.timeouts, bucket.expiries, bucket.breaks] == ends


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("by_owner", [False, True])
@pytest.mark.slow_but_first
def test_lock_timeline_shows_or_counts_every_hold_and_wait_once(seed: int, by_owner: bool) -> None:
    view = views_of(seed)[1]
    expected = expected_of(seed, view)
    layout = Layout(by_owner=by_owner, name_contains="", owner_contains="", offset=0, limit=200, columns=1 + seed)
    found = computed(story_of(seed), *view, lambda selection: timeline(selection, layout))

    def labels(span: Any) -> set[str]:
        if by_owner:
            return {span.request.owner}
        return {name for name, _ in (expected.held_up_by(span) if span in expected.caused else span.locks)}

    assert {row.label for row in found.rows} == set().union(*map(labels, expected.holds + expected.waits))
    for row in found.rows:
        for kind, spans, figures in (
            (pb.SPAN_HOLD, expected.holds, (row.holds, row.held_ms)),
            (pb.SPAN_WAIT, expected.waits, (row.waits, row.waited_ms)),
        ):
            own = [span for span in spans if row.label in labels(span)]
            time_ms = sum(map(expected.time_of, own))
            share_ms = sum(part for (name, _), part in expected.waited.items() if name == row.label)
            assert figures[0] == len(own)
            assert figures[1] == pytest.approx(time_ms if by_owner or kind == pb.SPAN_HOLD else share_ms, abs=0.51)
            shown = Counter(
                (span.began_ms, span.began_ms + span.duration_ms) for span in row.spans if span.kind == kind
            )
            assert shown <= Counter((span.start, span.stop) for span in own)
            merged = [group for group in row.merged if group.kind == kind]
            assert shown.total() + sum(group.count for group in merged) == len(own)
            shown_ms = sum(min(stop, view[2]) - max(start, view[1]) for start, stop in shown.elements())
            assert shown_ms + sum(group.total_ms for group in merged) == time_ms
    assert found.merged_spans == sum(group.count for row in found.rows for group in row.merged)
    assert [row.waited_ms for row in found.rows] == sorted((row.waited_ms for row in found.rows), reverse=True)


# -- examples of the rules in docs/reference/reports.md, with figures that were worked out separately


def test_report_attributes_wait_time_to_each_successive_holder_of_a_lock() -> None:
    story = Story()
    ann, bob, eve = story.ask(10, "ann", "a"), story.ask(20, "bob", "a"), story.ask(30, "eve", "a")
    story.finish(100, ann)
    story.finish(105, bob)
    story.finish(900, eve)
    assert blame_of(story) == {"ann": 80 + 70, "bob": 5}


def test_report_splits_wait_time_among_shared_holders_even_for_a_reader_behind_a_writer() -> None:
    story = Story()
    ann, bob = story.ask(1, "ann", shared("a")), story.ask(2, "bob", shared("a"))
    writer = story.ask(10, "writer", "a")
    story.ask(20, "reader", shared("a"))
    story.finish(30, ann)
    story.finish(50, bob)
    story.finish(57, writer)
    assert blame_of(story) == {"ann": 10 + 5, "bob": 10 + 5 + 2 * 20, "writer": 7}


def test_wait_behind_a_lock_set_is_attributed_to_the_holder_of_its_other_lock() -> None:
    story = Story()
    story.ask(1, "ann", "a")
    story.ask(10, "both", "a", "b")
    story.ask(20, "bob", "b")
    story.entry(at=49)
    assert blame_of(story) == {"ann": 40 + 30}
    assert [(row.name, row.waited_ms) for row in report_of(story).names] == [("a", 40), ("b", 30)]
    assert report_of(story, "b").totals.unattributed_ms == 70
    request = pb.BlockersRequest(name="b", owner="bob", began_ms=20)
    found = with_source(story, lambda source: blockers(source, request, Scope(("",)), 10))
    assert [(span.owner, span.name, span.caused_wait_ms) for span in found.holders] == [("ann", "a", 30)]
    assert [(span.owner, span.name, span.ended_unix_ms) for span in found.ahead] == [("both", "b", 0)]


def test_a_tree_lock_waits_for_the_holders_beneath_it_and_then_blocks_the_names_beneath_it() -> None:
    story = Story()
    ann = story.ask(1, "ann", "db/a")
    freeze = story.ask(10, "freeze", Want("db/", Mode.EXCLUSIVE_TREE))
    story.ask(20, "bob", "db/b")
    story.finish(50, ann)
    story.finish(57, freeze)
    assert blame_of(story) == {"ann": 40 + 30, "freeze": 7}
    assert [(row.name, row.tree, row.waited_ms) for row in report_of(story).names] == [
        ("db/", True, 40),
        ("db/b", False, 37),
    ]
    (row,) = report_of(story, "db/b").holders
    assert (row.worst.name, row.worst.tree, row.caused_wait_ms) == ("db/", True, 7)


def test_report_blames_a_wait_for_a_lock_and_a_semaphore_on_slot_holders_only_once_the_lock_is_free() -> None:
    story, slot = Story(), Want("gpu", Mode.SLOTS)
    ann, _, eve = story.ask(1, "ann", slot), story.ask(2, "bob", slot), story.ask(3, "eve", "data")
    story.ask(10, "both", slot, "data")
    story.finish(17, eve)
    story.finish(37, ann)
    assert blame_of(story) == {"eve": 7, "ann": 10, "bob": 10}


def test_report_attributes_waiting_during_a_lock_delay_to_no_holder() -> None:
    story = Story()
    ann = story.ask(1, "ann", "a", lock_delay_ms=30)
    bob = story.ask(10, "bob", "a")
    story.finish(20, ann, by_force=True)
    story.entry(at=60)
    assert bob.granted == 60
    assert (blame_of(story), report_of(story).totals.unattributed_ms) == ({"ann": 10}, 40)


@pytest.mark.slow
def test_contention_report_cost_grows_linearly_with_waiters_that_request_different_lock_sets() -> None:
    def pauses(size: int) -> int:
        story = Story()
        readers = [story.ask(1, "reader", shared("a")) for _ in range(size)]
        for index in range(size):
            story.ask(2 + index, "writer", "a", f"own/{index}")
        for reader in readers:
            story.finish(story.clock_ms + 1, reader)

        def count(selection: Selection) -> Steps[int]:
            yield
            return sum(1 for _ in Blame(selection).run())

        return computed(story, "", 0, story.clock_ms + 1, count)

    assert pauses(80) <= 2 * pauses(40)


@pytest.mark.parametrize(
    ("names", "patterns"),
    [
        (["db/a/load", "db/b/load", "db/b/vacuum"], {"db/*/load": 2, "db/b/*": 2}),
        (["export/1", "export/x", "export/1/csv", "plain", "other"], {"export/*": 2}),
        (["t/1/p/7", "t/2/p/8", "t/x/p/y"], {"t/*/p/*": 3}),
        (["t/1/p/7", "t/1/p/8"], {"t/1/p/*": 2}),
        (["1/2", "3/4"], {}),
    ],
)
def test_report_sums_contention_by_lock_name_pattern(names: list[str], patterns: dict[str, int]) -> None:
    locks = [Contention(name, waited_ms=10, waits=3, longest_wait_ms=4, timeouts=1) for name in names]
    assert result_of(top_patterns(locks, 10)) == [
        Contention(name, False, 10 * count, 3 * count, 4, count, count) for name, count in patterns.items()
    ]
