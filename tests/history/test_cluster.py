"""Tests that all nodes record the same history of holds and waits."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

import pytest

from lockd.config.values import HistoryLimits
from lockd.history import query
from lockd.history.backfill import backfill
from lockd.history.export import export
from lockd.history.query import HistoryPage, HistoryQuery, HistoryRow, read
from lockd.history.recorder import History
from lockd.history.records import HEAD, Head
from lockd.machine import commands as c
from lockd.machine.commands import Mode, Want
from lockd.machine.outcomes import EventKind, Granted, Opened
from lockd.machine.state import State
from lockd.persistence.memory import MemoryStore
from lockd.raft import journal
from lockd.raft.ports import PeerLink
from tests.raft.cluster import Cluster, Member

EXCLUSIVE, SHARED = Mode.EXCLUSIVE, Mode.SHARED


class Locks:
    """Makes calls in a cluster, and waits for each answer before the next call."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.asked = 0

    def do(self, make: Callable[[c.CallId], c.Command], through: Member | None = None) -> Any:
        proposal = (through or self.cluster.leader).propose(make)
        self.cluster.until(lambda: proposal.outcome is not None)
        return proposal.outcome

    def request(self, caller: str = "ann") -> c.Request:
        self.asked += 1
        return c.Request(c.Key(caller, c.FREE_ID + b"%d" % self.asked), b"asked", 10**9)

    def take(self, *names: str, mode: Mode = EXCLUSIVE, **fields: Any) -> int:
        wants = tuple(Want(name, mode) for name in names)
        request = self.request()
        granted = self.do(lambda call: c.Acquire(call=call, request=request, wants=wants, **fields))
        assert isinstance(granted, Granted)
        return granted.token

    def free(self, token: int, **fields: Any) -> None:
        request = self.request()
        self.do(lambda call: c.Release(call=call, request=request, token=token, **fields))

    def churn(self, name: str, times: int) -> list[int]:
        tokens = []
        for _ in range(times):
            tokens.append(self.take(name))
            self.free(tokens[-1])
        return tokens


def page(member: Member, name: str = "", **asked: Any) -> HistoryPage:
    async def at_once(work: Callable[[], object]) -> object:
        return work()

    history, offload = member.replica.history, member.replica.history.offload
    member.cluster.until(history.write_done.is_set)
    history.offload = at_once
    try:
        return asyncio.run(read(history, HistoryQuery(name=name, **asked)))
    finally:
        history.offload = offload


def history(member: Member, name: str = "", **asked: Any) -> list[HistoryRow]:
    return page(member, name, **asked).rows


def everywhere(cluster: Cluster, name: str = "", **asked: Any) -> list[HistoryRow]:
    """Returns the history after checking that all nodes report the same one."""
    cluster.settle()
    first, *others = [history(member, name, **asked) for member in cluster.alive]
    assert all(other == first for other in others)
    return first


@pytest.fixture
def locks() -> Locks:
    return Locks(Cluster())


@pytest.mark.slow
def test_lock_history_records_why_each_hold_ended(locks):
    released = locks.take("a", owner="cron", reason="nightly")
    locks.free(released)
    broken = locks.take("a", owner="stuck")
    locks.free(broken, force=True, reason="hangs", owner="ann@desk", credential="token 7")
    expired = locks.take("a", ttl_ms=2_000)
    locks.cluster.run(3.0)
    held = locks.take("a", mode=SHARED, session=0)

    rows = everywhere(locks.cluster, "a")

    assert [(row.token, row.end, row.why) for row in rows] == [
        (held, None, ""),
        (expired, EventKind.EXPIRED, ""),
        (broken, EventKind.BROKEN, "hangs"),
        (released, EventKind.RELEASED, ""),
    ]
    assert [row.wants for row in rows] == [(Want("a", SHARED),)] + [(Want("a", EXCLUSIVE),)] * 3
    assert (rows[3].owner, rows[3].identity, rows[3].reason) == ("cron", "ann", "nightly")
    assert (rows[2].by, rows[2].by_identity, rows[2].by_credential) == ("ann@desk", "ann", "token 7")
    assert 2_000 <= rows[1].ended_ms - rows[1].began_ms < 3_000


def test_lock_history_includes_holds_not_yet_written_to_disk(locks, monkeypatch):
    locks.churn("a", 1)
    leader = locks.cluster.leader
    monkeypatch.setattr(leader.replica, "_run_periodic_work", lambda _now: None)
    tokens = locks.churn("b", 2)
    assert leader.replica.history.pending
    assert [row.token for row in history(leader, "b")] == tokens[::-1]


@pytest.mark.slow
def test_history_reports_the_wait_time_of_current_and_ended_holds(locks):
    first = locks.take("a")
    request = locks.request()
    wants = (Want("a", EXCLUSIVE),)
    waiting = locks.cluster.leader.propose(
        lambda call: c.Acquire(call=call, request=request, wants=wants, wait_ms=60_000), timeout_s=60.0
    )
    locks.cluster.run(5.0)
    locks.free(first)
    locks.cluster.until(lambda: waiting.outcome is not None)

    (held, _) = everywhere(locks.cluster, "a")
    assert 4_000 < held.waited_ms < 6_000
    locks.free(held.token)
    (ended, before) = everywhere(locks.cluster, "a")
    assert (ended.token, ended.waited_ms, before.waited_ms) == (held.token, held.waited_ms, 0)


def test_timed_out_wait_has_a_history_row(locks):
    locks.take("a")
    request = locks.request()
    waiting = locks.cluster.leader.propose(
        lambda call: c.Acquire(call=call, request=request, wants=(Want("a", SHARED),), wait_ms=1_000, owner="late")
    )
    locks.cluster.until(lambda: waiting.outcome is not None)
    _, row = everywhere(locks.cluster, "a")
    assert (row.token, row.end, row.why, row.owner) == (0, EventKind.LEFT, "timed out", "late")
    assert row.ended_ms - row.began_ms >= 1_000


def test_lock_set_appears_in_the_history_of_each_of_its_locks(locks):
    token = locks.take("b", "a", "c")
    for name in "abc":
        assert [row.token for row in everywhere(locks.cluster, name)] == [token]
    locks.free(token)
    rows = [everywhere(locks.cluster, name)[0] for name in "abc"]
    assert {(row.token, row.end, row.wants) for row in rows} == {
        (token, EventKind.RELEASED, tuple(Want(name, EXCLUSIVE) for name in "bac"))
    }


def test_history_reports_that_a_hold_ended_with_its_session(locks):
    request = locks.request()
    opened = locks.do(lambda call: c.OpenSession(call=call, request=request, ttl_ms=60_000))
    assert isinstance(opened, Opened)
    locks.take("a", session=opened.session)
    locks.do(lambda call: c.CloseSession(call=call, caller="ann", session=opened.session))
    (row,) = everywhere(locks.cluster, "a")
    assert (row.end, row.why, row.session) == (EventKind.RELEASED, "session ended", opened.session)


@pytest.mark.slow
def test_history_pagination_returns_every_row_once(locks, monkeypatch):
    for name in ("a", "a/b", "b", "é"):
        locks.churn(name, 3)
    held = [locks.take("a", mode=SHARED), locks.take("a", mode=SHARED), locks.take("a/c"), locks.take("é")]
    locks.cluster.settle()
    leader = locks.cluster.leader
    whole = history(leader)
    assert [row.cursor.name for row in whole] == ["a"] * 5 + ["a/b"] * 3 + ["a/c"] + ["b"] * 3 + ["é"] * 4
    assert [row.token for row in whole if row.end is None] == [held[1], held[0], held[2], held[3]]

    for limit, looked_at in ((1, 5000), (2, 5000), (5, 5000), (100, 1), (100, 3)):
        monkeypatch.setattr(query, "EXAMINED_MAX", looked_at)
        rows, after = [], None
        while True:
            found = page(leader, limit=limit, after=after)
            rows += found.rows
            assert after is None or found.next is None or found.next > after
            if (after := found.next) is None:
                break
        assert rows == whole
    monkeypatch.undo()
    assert history(leader, prefix="a/") == whole[5:9]
    assert history(leader, "a") == whole[:5]


@pytest.mark.slow
def test_history_finds_the_holder_at_a_given_time(locks):
    def wall_ms() -> int:
        return int(1000 * locks.cluster.settings.wall())

    times = []
    for _ in range(3):
        token = locks.take("a")
        locks.cluster.run(10.0)
        times.append((token, wall_ms()))
        locks.cluster.run(10.0)
        locks.free(token)
        locks.cluster.run(10.0)
        times.append((0, wall_ms()))
        locks.cluster.run(10.0)
    for token, then_ms in times:
        rows = everywhere(locks.cluster, "a", from_wall_ms=then_ms, until_wall_ms=then_ms)
        assert [row.token for row in rows] == ([token] if token else [])


def test_lock_history_survives_a_cluster_restart(locks):
    tokens = locks.churn("a", 4)
    before = everywhere(locks.cluster, "a")
    for member in locks.cluster.alive:
        member.kill()
    for member in locks.cluster.members.values():
        member.boot()
    locks.cluster.leader  # noqa: B018  # waits for one
    assert everywhere(locks.cluster, "a") == before
    assert [row.token for row in before] == tokens[::-1]


@pytest.mark.slow
def test_a_node_that_got_a_snapshot_gets_the_history_from_a_peer():
    cluster = Cluster(compact_entries=10)
    locks = Locks(cluster)
    locks.churn("a", 20)
    behind = cluster.followers[0]
    behind.kill()
    locks.churn("a", 20)
    behind.lose_disk()
    behind.boot()
    cluster.settle()
    cluster.until(lambda: behind.replica.history.head.begin == 1)
    assert len(everywhere(cluster, "a")) == 40
    assert page(behind, "a").complete_since_ms == 0


def test_lock_history_restarts_at_a_snapshot_installed_while_fetching_older_history_from_a_peer():
    """This also holds if the snapshot is installed during a backfill."""

    async def offload(work: Callable[[], object]) -> object:
        return work()

    def state(revision: int) -> State:
        state = State()
        state.set_scalars(revision=revision)
        return state

    theirs = History(MemoryStore({HEAD: Head(5, 1, 0).encoded()}), state(5), offload, HistoryLimits())
    mine = History(MemoryStore(), state(3), offload, HistoryLimits())

    class Peer:
        async def fetch(self, *_: object) -> AsyncIterator[bytes]:
            async for part in export(theirs, 1):
                yield part
            mine.restart_at(state(9))

    async def take() -> None:
        async for _ in backfill(mine, cast(PeerLink, Peer()), 2):
            pass

    asyncio.run(take())
    assert mine.head.begin == 10


def test_lock_history_is_reported_incomplete_for_the_time_that_an_older_lockd_did_not_record(
    monkeypatch: pytest.MonkeyPatch,
):
    """A release without history leaves the history's records untouched."""
    monkeypatch.setattr(journal, "ENTRIES_MAX", 1)
    cluster = Cluster(1)
    locks = Locks(cluster)
    locks.churn("a", 3)
    (member,) = cluster.alive
    cluster.run(1.0)
    kept = {key: data for key, data in member.disk.records.items() if key.startswith(b"p/")}
    locks.churn("a", 3)
    cluster.run(1.0)
    member.kill()
    member.disk.records = {key: data for key, data in member.disk.records.items() if not key.startswith(b"p/")} | kept
    member.boot()
    locks.churn("a", 1)
    found = page(member, "a")
    assert len(found.rows) == 4
    assert found.rows[1].ended_ms <= found.complete_since_ms <= found.rows[0].ended_ms


def test_loading_lock_history_with_a_damaged_header_raises_an_error():
    cluster = Cluster(1)
    Locks(cluster).churn("a", 1)
    (member,) = cluster.alive
    cluster.run(1.0)
    member.kill()
    member.disk.records[b"p/h"] = b"cut"
    with pytest.raises(Exception, match="the history's head is damaged"):
        History(member.disk, member.replica.state, member._offload, HistoryLimits())
