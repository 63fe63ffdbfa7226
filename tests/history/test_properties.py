"""Checks on generated traffic that sorting and pruning do not change waits and blame."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lockd.history.records import MINUTE_MS
from lockd.machine.commands import Slots, Want
from lockd.server.reports.blame import Blame
from lockd.server.reports.source import Selection, Source
from lockd.server.reports.spans import Period, Scope
from tests.history.recording import START_UNIX_MS, Node, Recording
from tests.machine.driver import break_lock, exclusive, lock, shared, shared_tree, slots, tree, unlock

pytestmark = pytest.mark.slow

WANTS: list[Want | Slots] = [
    *[mode(name) for mode in (exclusive, shared) for name in ("db/a", "db/b", "ex/a")],
    *[mode(prefix) for mode in (tree, shared_tree) for prefix in ("d", "db/a", "ex/")],
    *[slots("ex/gpu", take, of=3) for take in (1, 1, 2)],
]

requests = st.tuples(
    st.lists(st.sampled_from(WANTS), min_size=1, max_size=2, unique_by=lambda want: want.name[0]),
    st.sampled_from([-1, 0, 30, 12_000]),
)
actions = requests | st.integers(0, 5) | st.sampled_from(["restart", "break", "drain"])
stories = st.lists(st.tuples(st.sampled_from([0, 1, 7, 20, 4_000]), actions), min_size=20, max_size=50)
few_examples = settings(max_examples=max(1, settings().max_examples // 4), deadline=None)


def play(story, **limits: int) -> Recording:
    machine = Recording(**limits)
    for pause_ms, action in story:
        machine.sleep(pause_ms)
        tokens = list(machine.state.holds)
        match action:
            case (wants, wait_ms):
                machine.run(lock(*wants, wait_ms=wait_ms, lock_delay_ms=10))
            case int() if tokens:
                machine.run(unlock(tokens[action % len(tokens)]))
            case "break" if tokens:
                machine.run(break_lock(tokens[0]))
            case "restart":
                machine.node.restart()
            case "drain":
                while machine.state.holds:
                    machine.release(min(machine.state.holds))
                machine.sleep(2 * MINUTE_MS)
    return machine


def waits_and_blame(node: Node, prefix: str = ""):
    """Returns the waits, and the waiting time that is attributed to each hold that a report reads."""
    state = node.history.state
    source = Source(node.view, state, START_UNIX_MS)
    list(source.open())
    selection = Selection(source, Scope((prefix,)), Period(0, source.now_ms))
    list(selection.load())
    list(Blame(selection).run())
    waits = sorted((wait.began_ms, wait.ended_ms, wait.token) for wait in selection.waits)
    return waits, {hold.token: hold.caused for hold in selection.holds}


@few_examples
@given(stories, st.sampled_from(["", "db/", "ex/gpu"]))
def test_pruning_uncontended_locks_from_history_does_not_change_who_waited_for_whom(story, prefix):
    machine = play(story, routine_bytes=0)
    migrated = Node(machine.state, machine.node.old_records())
    waits, blame = waits_and_blame(migrated, prefix)  # No row is sorted yet, so this reads them all.
    for node in machine.node, migrated:
        node.sort()
        node.prune()
        waits_after, blame_after = waits_and_blame(node, prefix)
        assert waits_after == waits
        assert dict.fromkeys(blame, 0) | blame_after == blame
        assert len(waits_and_blame(node)[1]) + node.totals()[0] == machine.state.scalars.last_token
    assert not any(block.has_rows for block in machine.node.blocks())


@few_examples
@given(stories)
def test_history_pruning_marks_a_period_as_unknown_if_it_drops_lock_waits_from_that_period(story):
    machine = play([*story, *[(20, "drain")] * 3] * 3)
    machine.node.sort()
    limit = machine.node.history.summary.notable_bytes * 2 // 3
    node = Node(machine.state, dict(machine.node.view.scan(b"p/")), notable_bytes=limit)
    waits, blame = waits_and_blame(node)
    node.prune()
    waits_after, blame_after = waits_and_blame(node)
    assert node.history.summary.notable_bytes <= limit
    assert blame_after.items() <= blame.items()
    unknown = node.unknown()
    for began_ms, ended_ms, _ in {*waits} - {*waits_after}:
        assert any(each.from_ms <= began_ms and ended_ms <= each.until_ms for each in unknown)
    assert {token for _, blockers in node.refusals() for token in blockers} <= blame_after.keys()
