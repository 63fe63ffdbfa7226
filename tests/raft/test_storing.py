"""Tests that the state is stored only periodically, and that the log restores the rest after a crash."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from lockd.history.records import HEAD, ROWS
from lockd.machine import commands as c
from lockd.machine.outcomes import Granted, Released
from lockd.raft import codec
from lockd.raft.journal import ENTRIES_MAX
from tests.raft.cluster import Cluster, Member


def request(id: str) -> c.Request:
    return c.Request(c.Key("ann", c.FREE_ID + id.encode()), b"asked", 10**9)


def do(cluster: Cluster, make: Callable[[c.CallId], c.Command]) -> Any:
    proposal = cluster.leader.propose(make)
    cluster.until(lambda: proposal.outcome is not None)
    return proposal.outcome


def take(cluster: Cluster, name: str, **fields: Any) -> int:
    wants = (c.Want(name, c.Mode.EXCLUSIVE),)
    granted = do(cluster, lambda call: c.Acquire(call=call, request=request(f"take {name}"), wants=wants, **fields))
    assert isinstance(granted, Granted)
    return granted.token


def take_and_free(cluster: Cluster, name: str) -> None:
    token = take(cluster, name)
    released = do(cluster, lambda call: c.Release(call=call, request=request(f"free {name}"), token=token))
    assert isinstance(released, Released)


def written(member: Member, prefix: bytes) -> Iterator[bytes]:
    return (key for batch in member.disk.batches for key in batch if key.startswith(prefix))


@pytest.fixture
def node() -> Member:
    return Cluster(1).leader


@pytest.mark.slow
def test_short_lived_hold_is_never_written_to_the_stored_state(node: Member):
    cluster = node.cluster
    for number in range(30):
        take_and_free(cluster, f"passing {number}")
    assert list(written(node, codec.STATE + b"h")) == []
    cluster.do(range(100, 100 + ENTRIES_MAX))
    held = list(written(node, codec.STATE + b"h"))
    assert len(held) > ENTRIES_MAX / 2
    assert len(held) == len(set(held)) == len([key for key in node.disk.records if key.startswith(codec.STATE + b"h")])


@pytest.mark.slow
def test_lock_state_is_written_to_disk_when_unsaved_entries_or_changes_reach_their_limit(
    node: Member, monkeypatch: pytest.MonkeyPatch
):
    journal = node.replica.journal
    behind = []
    for number in range(2 * ENTRIES_MAX):
        node.cluster.do(range(number, number + 1))
        behind.append(journal.applied - journal.state_index)
    assert ENTRIES_MAX / 2 < max(behind) <= ENTRIES_MAX + 1
    monkeypatch.setattr("lockd.raft.journal.CHANGES_MAX", 5)
    for number in range(1000, 1010):
        node.cluster.do(range(number, number + 1))
        assert journal.applied - journal.state_index <= 5


@pytest.mark.parametrize("size", [1, 3])
def test_killed_node_recovers_with_each_entry_applied_once(size: int):
    """Tokens, counts, deadlines and the history would reveal an entry that was applied twice or skipped."""
    cluster = Cluster(size)
    for number in range(20):
        take_and_free(cluster, f"passing {number}")
    take(cluster, "held", ttl_ms=60_000)
    cluster.settle()
    killed = cluster.leader
    before, applied = list(killed.replica.state.all_records()), killed.replica.journal.applied
    revision = killed.replica.history.head.revision
    assert killed.disk.journal.applied < applied, "all was stored: nothing is tested"
    killed.kill()
    killed.boot()
    cluster.until(lambda: killed.replica.journal.applied >= applied)
    assert killed.states[applied] == before
    assert killed.replica.history.head.revision >= revision
    assert killed.replica.history.head.begin == 1, "the history has a gap"
    rows = [key for key in killed.replica.history.unwritten if key.startswith(ROWS)]
    assert len(rows) == 20


def test_clean_stop_stores_all_applied_state(node: Member):
    node.cluster.do(range(5))
    applied = node.replica.journal.applied
    assert node.disk.journal.applied < applied
    node.process.call(node.replica.stop)
    node.cluster.run(0.1)
    assert node.disk.journal.applied >= applied
    assert HEAD in node.disk.records


def test_leader_does_not_decode_its_own_entries(monkeypatch: pytest.MonkeyPatch):
    cluster = Cluster(3)
    leader = cluster.leader
    cluster.settle()
    decoded: list[bytes] = []
    decode = codec.decode_entry

    def noted(data: bytes) -> c.Entry:
        decoded.append(data)
        return decode(data)

    monkeypatch.setattr(codec, "decode_entry", noted)
    cluster.do(range(5), through=leader)
    cluster.settle()
    assert len(decoded) == 2 * len(set(decoded)), "only the two followers read an entry"
    states = [list(member.replica.state.all_records()) for member in cluster.members.values()]
    assert states[0] == states[1] == states[2]


def test_leader_keeps_its_role_while_its_store_reopens_slowly():
    cluster = Cluster(3)
    cluster.do(range(3))
    leader = cluster.leader
    term = leader.replica.journal.term
    leader.disk.will_reopen = True
    leader.disk.held = True
    cluster.acquire(3)
    cluster.run(1.5 * cluster.settings.timing.election_max)
    leader.disk.held = False
    cluster.run(0.5)
    assert cluster.leader.replica.journal.term == term
