"""Tests that the history does not read a store that is reopening, which would block the event loop."""

from collections.abc import AsyncIterator, Callable
from functools import partial
from unittest.mock import Mock

import pytest

from lockd.history.backfill import backfill
from lockd.history.export import export
from lockd.history.pruning import Pruning
from lockd.history.query import HistoryQuery, HistoryRow, read
from lockd.history.sorting import sort
from lockd.history.summary import Gap
from lockd.machine import commands as c
from tests.raft.cluster import Cluster, Member, acquire


@pytest.fixture
def leader() -> Member:
    cluster = Cluster(3)
    cluster.do(range(3))
    cluster.settle()
    return cluster.leader


def begin_reopening(member: Member, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stalls a node in a write that reopens its store, and returns a mock that records the reads from then on."""
    member.disk.will_reopen = True
    member.disk.held = True
    member.cluster.acquire(100, member)
    member.cluster.until(lambda: member.replica.writing_s)

    reads = Mock()
    for method in ("get", "scan", "view"):
        getattr(reads, method).side_effect = getattr(member.disk, method)
        monkeypatch.setattr(member.disk, method, getattr(reads, method))
    return reads


def end_reopening(member: Member) -> None:
    member.disk.will_reopen = False
    member.disk.held = False


def start(member: Member, reader: AsyncIterator[object]) -> list[object]:
    """Runs a reader on a node, and returns a list that receives its items and then "done"."""
    items: list[object] = []

    async def run() -> None:
        items.extend([item async for item in reader])
        items.append("done")

    member.process.call(lambda: member.process.start(run()))
    return items


async def querying(member: Member) -> AsyncIterator[HistoryRow]:
    page = await read(member.replica.history, HistoryQuery(prefix="lock"))
    for row in page.rows:
        yield row


def exporting(member: Member) -> AsyncIterator[bytes]:
    return export(member.replica.history, 1)


def sorting(member: Member) -> AsyncIterator[None]:
    return sort(member.replica.history)


def pruning(member: Member) -> AsyncIterator[None]:
    return Pruning(member.replica.history).changes()


def backfilling(member: Member) -> AsyncIterator[None]:
    member.replica.history.summary.gaps.append(Gap(1, 2, 0, 0))
    return backfill(member.replica.history, member, member.cluster.followers[0].id)


@pytest.mark.parametrize("reader", [querying, exporting, sorting, pruning, backfilling])
def test_reader_waits_until_the_store_has_reopened(
    leader: Member, monkeypatch: pytest.MonkeyPatch, reader: Callable[[Member], AsyncIterator[object]]
):
    reads = begin_reopening(leader, monkeypatch)
    items = start(leader, reader(leader))
    leader.cluster.run(0.1)
    assert reads.mock_calls == []

    end_reopening(leader)
    leader.cluster.until(lambda: "done" in items)
    assert reads.view.called


def test_second_pass_of_sorting_waits_until_the_store_has_reopened(leader: Member, monkeypatch: pytest.MonkeyPatch):
    history = leader.replica.history
    offload = history.offload
    reads: list[Mock] = []

    async def after_reopening_has_begun(work: Callable[[], object]) -> object:
        while not reads:
            await offload(Mock())
        return await offload(work)

    monkeypatch.setattr(history, "offload", after_reopening_has_begun)
    items = start(leader, sort(history))
    leader.cluster.run(0.01)
    reads.append(begin_reopening(leader, monkeypatch))
    leader.cluster.run(0.1)
    assert not reads[0].view.called

    end_reopening(leader)
    leader.cluster.until(lambda: "done" in items)


def test_reader_waits_again_if_another_long_write_begins_before_it_wakes_up(
    leader: Member, monkeypatch: pytest.MonkeyPatch
):
    reads = begin_reopening(leader, monkeypatch)
    start(leader, querying(leader))
    leader.cluster.run(0.01)
    leader.process.call(leader.replica.history.written)
    leader.process.call(leader.replica.history.begin_long_write)
    leader.cluster.run(0.1)
    assert reads.mock_calls == []


def test_refusal_by_a_hold_from_before_a_restart_is_counted_before_the_store_reopens(monkeypatch: pytest.MonkeyPatch):
    cluster = Cluster(1)
    cluster.do(range(1))
    node = cluster.leader
    node.process.call(node.replica.stop)
    cluster.run(0.05)
    node.kill()
    node.boot()
    cluster.do(range(1, 2))

    history = node.replica.history
    monkeypatch.setattr(history, "step", Mock(return_value=None))  # No tick creates the rows first.
    refused = node.propose(partial(rival, "lock0"))
    cluster.until(lambda: refused.outcome is not None)
    reads = begin_reopening(node, monkeypatch)
    assert history.head.revision == node.replica.state.scalars.revision
    assert reads.mock_calls == []


def rival(name: str, call: c.CallId) -> c.Acquire:
    return c.Acquire(call=call, request=acquire(call, 50).request, wants=(c.Want(name, c.Mode.EXCLUSIVE),))
