"""Tests how a view of the history looks up records that may be missing."""

from lockd.history.records import DAY_MS, REFUSED, WAITS
from lockd.persistence.memory import MemoryView
from tests.history.recording import Node, Recording


def test_history_view_keeps_the_waits_and_refusals_that_are_pruned_while_it_is_open():
    machine = Recording()
    holder = machine.hold("a")
    asked_ms = machine.clock_ms
    machine.wait("a")
    machine.attempt("a")
    machine.release(holder)
    machine.release(holder + 1)
    machine.sleep(31 * DAY_MS)
    machine.node.restart()
    with machine.node.view as view:
        machine.node.prune()
        assert machine.node.view.number(WAITS, holder + 1) == 0
        assert view.number(WAITS, holder + 1) == asked_ms
        assert view.number(REFUSED, holder) == 1
    assert view not in machine.node.history.pruned_numbers


def test_history_view_does_not_see_refusals_that_are_stored_after_it_was_made():
    machine = Recording()
    holder = machine.hold("a")
    with machine.node.view as view:
        machine.attempt("a")
        machine.node.restart()
        assert view.number(REFUSED, holder) == 0


def test_copying_sorting_and_reading_the_history_never_seek_a_missing_key(monkeypatch):
    """In LevelDB, each such seek could step over all the locks that have been released."""
    results = []
    get = MemoryView.get

    def recorded(view, key):
        results.append(get(view, key))
        return results[-1]

    monkeypatch.setattr(MemoryView, "get", recorded)
    machine = Recording()
    machine.churn("shop/{}", 3)
    machine.incident("db/orders", 100)
    holder = machine.hold("a", "b")
    machine.attempt("a")
    machine.release(holder)
    replaced = Node(machine.state)
    replaced.fill_from(machine.node)
    replaced.sort()
    assert replaced.page().rows == machine.node.page().rows
    assert results
    assert None not in results
