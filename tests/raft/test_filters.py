"""Compares filters.filter_append() with a model of the follower in the Raft paper.

The model keeps its log in a plain list. Both sides receive the same (prev, entries, commit) from leaders.
"""

from dataclasses import dataclass, field

import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from lockd.raft.engine.library import LibraryMessage
from lockd.raft.errors import Diverged
from lockd.raft.journal import LogEntry
from tests.raft.rig import ManualClock, Ours, append

pytestmark = pytest.mark.slow

FOLLOWERS_TERMS, LEADERS_TERMS, LEADER = (1, 3, 5), (2, 4, 6), 7


def log_of(terms: list[int]) -> list[LogEntry]:
    """Returns a log with entries of these terms. Index 1 is PySyncObj's own first entry."""
    made = [(b"\x00%d.%d" % (index, term), index, term) for index, term in enumerate(terms, 2)]
    return [(b"\x01", 1, 0), *made]


@dataclass
class Model:
    """A follower as the Raft paper describes it. It keeps compacted entries, but does not consult them."""

    log: list[LogEntry]
    commit: int
    first: int
    acknowledged: list[int] = field(default_factory=list)

    def receives(self, message: LibraryMessage) -> None:
        prev, prev_term, new = message["prevLogIdx"], message["prevLogTerm"], message["entries"]
        if prev > len(self.log) or (prev >= self.first and self.log[prev - 1][2] != prev_term):
            return
        for entry in new:
            index, term = entry[1:]
            if index < self.first:
                continue
            if index <= len(self.log) and self.log[index - 1][2] != term:
                del self.log[index - 1 :]
            if index > len(self.log):
                self.log.append(entry)
        end = prev + len(new)
        if prev < self.first:
            end = max(end, self.commit)
        self.commit = max(self.commit, min(message["commit_index"], end))
        self.acknowledged.append(end)

    def contradicts(self, message: LibraryMessage) -> bool:
        """Whether the message shows that something committed here is not in the leader's log."""
        shown = [(message["prevLogIdx"], message["prevLogTerm"])]
        if shown[0][0] <= len(self.log) and not self.refuses(message):
            shown += [(index, term) for _, index, term in message["entries"]]
        return any(self.first <= i <= self.commit and self.log[i - 1][2] != term for i, term in shown)

    def refuses(self, message: LibraryMessage) -> bool:
        prev: int = message["prevLogIdx"]
        return prev >= self.first and bool(self.log[prev - 1][2] != message["prevLogTerm"])


@st.composite
def followers_and_leaders(draw: st.DrawFn, *, honest: bool = True) -> tuple[Model, list[LogEntry]]:
    """Draws two logs with a common prefix and no shared term after it. If `honest`, the committed part is common."""

    def tail(terms: tuple[int, ...]) -> list[int]:
        return sorted(draw(st.lists(st.sampled_from(terms), max_size=6)))

    common = draw(st.integers(0, 5 if honest else 1))
    ours, theirs = log_of([1] * common + tail(FOLLOWERS_TERMS)), log_of([1] * common + tail(LEADERS_TERMS))
    commit = draw(st.integers(1, common + 1 if honest else len(ours)))
    return Model(ours, commit, first=draw(st.integers(1, commit))), theirs


@st.composite
def messages(draw: st.DrawFn, leader: list[LogEntry]) -> LibraryMessage:
    prev = draw(st.integers(1, len(leader)))
    end = draw(st.integers(prev, len(leader)))
    commit = draw(st.integers(1, len(leader)))
    return append(LEADER, prev, leader[prev - 1][2], leader[prev:end], commit)


def follower_like(model: Model) -> Ours:
    ours = Ours(ManualClock(), 1, (2, 3))
    ours.receives(2, append(5, 1, 0, model.log[1:], model.commit))
    ours.ticks()
    ours.journal.compact(model.first)
    assert (ours.commit, ours.journal.first, ours.end) == (model.commit, model.first, len(model.log))
    ours.sends()
    return ours


@given(followers_and_leaders(), st.data())
def test_follower_matches_the_model_from_the_raft_paper(pair: tuple[Model, list[LogEntry]], data: st.DataObject):
    model, leader = pair
    ours = follower_like(model)
    for _ in range(data.draw(st.integers(1, 4))):
        message = data.draw(messages(leader))
        before = list(ours.journal)
        promised = max(model.acknowledged, default=0)
        model.receives(message)
        ours.receives(3, message)
        told = ours.acknowledged()
        assert list(ours.journal) == model.log[model.first - 1 :]
        assert ours.commit == model.commit
        assert told == (model.acknowledged[-1] if model.acknowledged and told else 0)
        assert all(ours.journal.entry(i)[2] == leader[i - 1][2] for i in range(model.first, told + 1))
        assert set(before[: max(0, promised - model.first + 1)]) <= set(ours.journal)
        assert ours.commit <= max(message["commit_index"], before[0][1], model.commit)


@settings(max_examples=3 * settings().max_examples)
@given(followers_and_leaders(honest=False), st.data())
def test_follower_stops_if_and_only_if_the_leaders_log_conflicts_with_its_committed_entries(
    pair: tuple[Model, list[LogEntry]], data: st.DataObject
):
    model, leader = pair
    ours = follower_like(model)
    message = data.draw(messages(leader))
    before = list(ours.journal)
    event("contradicts" if model.contradicts(message) else "agrees")
    if model.contradicts(message):
        with pytest.raises(Diverged, match="a leader's log differs from ours at index"):
            ours.receives(3, message)
        assert list(ours.journal) == before
    else:
        ours.receives(3, message)
        assert list(ours.journal)[: model.commit - model.first + 1] == before[: model.commit - model.first + 1]
