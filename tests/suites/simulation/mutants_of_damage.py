"""Switches off the rules that keep a damaged state from spreading, one at a time."""

import contextlib
from collections.abc import Iterator
from unittest.mock import patch

from lockd.raft.safeguards.divergence import Divergence
from lockd.raft.safeguards.lineage import Lineage
from tests.suites.simulation.mutants import Mutants


@contextlib.contextmanager
def copies_are_witnesses() -> Iterator[None]:
    """A node that has installed a snapshot has a vote of its own."""
    with patch.object(Lineage, "is_related_to", lambda _self, _other: False):
        yield


@contextlib.contextmanager
def an_outvoted_node_sends_snapshots() -> Iterator[None]:
    """An outvoted node offers its state, and its followers accept that."""
    with (
        patch.object(Divergence, "is_trusted", property(lambda self: not self.is_disputed)),
        patch.object(Divergence, "accepts_copy_from", lambda *_: True),
    ):
        yield


MUTANTS: Mutants = {
    "copies-are-witnesses": (copies_are_witnesses, 3),
    "outvoted-node-sends": (an_outvoted_node_sends_snapshots, 3),
}
