"""Puts back the faults of release 0.10 that show only when an operator's tasks follow each other."""

import contextlib
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from lockd.machine.state import State
from lockd.raft.engine.adapter import TERM_JUMP_MAX
from lockd.raft.journal import Journal
from lockd.raft.snapshot import Snapshots

Off = Iterator[None]


@contextlib.contextmanager
def an_empty_node_ignores_a_high_term() -> Off:
    """A node with an empty store ignores the leader of a restored cluster."""
    with patch("lockd.raft.engine.adapter.Engine._is_too_far_ahead", lambda self, to: to - self.term > TERM_JUMP_MAX):
        yield


@contextlib.contextmanager
def tokens_depend_on_the_ancestry() -> Off:
    """A restore starts higher for each restore that its backup descends from."""
    set_scalars = State.set_scalars

    def with_ancestry(self: State, **values: Any) -> None:
        if "restored_from" in values:
            values["last_token"] += 10**10 * len(values["restored_from"])
        set_scalars(self, **values)

    with patch.object(State, "set_scalars", with_ancestry):
        yield


@contextlib.contextmanager
def the_file_adds_voters() -> Off:
    """A node that starts counts the new nodes in its cluster.yml as voters, if they are a minority."""

    def by_file(journal: Journal, file: frozenset[int]) -> frozenset[int]:
        known = journal.known_voters
        return file if known <= file and 2 * len(known) > len(file) else known or file

    with (
        patch("lockd.raft.membership.members.initial_voters", by_file),
        patch("lockd.raft.replica.initial_voters", by_file),
    ):
        yield


@contextlib.contextmanager
def a_damaged_snapshot_stays_on_offer() -> Off:
    """A leader never replaces a snapshot whose file is missing or damaged."""
    with patch.object(Snapshots, "_withdraw", lambda *_: None):
        yield


MUTANTS = {
    "high-term-ignored": (an_empty_node_ignores_a_high_term, 3),
    "tokens-by-ancestry": (tokens_depend_on_the_ancestry, 3),
    "config-adds-voters": (the_file_adds_voters, 3),
    "damaged-snapshot-offered": (a_damaged_snapshot_stays_on_offer, 3),
}
