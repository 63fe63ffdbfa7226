"""Tracks which nodes really have a damaged state, and checks what the nodes conclude from their digests."""

import sys
from collections import Counter
from typing import TYPE_CHECKING

from lockd.machine import commands as c
from lockd.machine.state import State
from lockd.machine.tables import Change, RegistryEntry
from lockd.raft import codec
from lockd.raft.safeguards import row_count

if TYPE_CHECKING:
    from tests.suites.simulation.node import SimNode, WatchedReplica

STRAY = RegistryEntry(10**9, c.RegistryKind.CLIENT, "stray")
"""The damage is this record, which no log entry made. Simulated clients do not use the registry."""

TAINTED, OUTVOTED = b"x/tainted", b"x/outvoted"
"""The simulator keeps these marks in a node's store, so that they share the fate of its state. lockd ignores them."""


class Taint:
    """A node is *tainted* if its state was edited, or copied from a state with that edit. Otherwise it is *sound*."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts
        self.nodes: set[int] = set()
        """The nodes that have ever been tainted."""
        self.heals_at = sys.maxsize
        """The damage disappears with this log entry, as a wrong owner does when its lock is released."""
        self.is_accepted = False
        """Whether the operator had to keep a damaged state, so that the sound ones are now the wrong ones."""

    def damage_memory(self, node: SimNode) -> None:
        """Edits the state of a running node. A crash may undo that."""
        node.replica.state.put_entry(STRAY)
        node.replica.is_tainted = True
        self._mark(node)

    def damage_store(self, node: SimNode) -> None:
        """Edits the stored state of a node that is down. Half the time, no count of rows gives the damage away."""
        node.disk.land(dict([codec.encode_change(Change("registry", STRAY.id, STRAY))]))
        if len(node.disk.records) % 2:
            node.disk.land({row_count.KEY: None})
        self._mark(node)

    def _mark(self, node: SimNode) -> None:
        node.disk.records[TAINTED] = b"1"
        self.nodes.add(node.id)
        self._counts["damaged"] += 1

    def overrule(self, node: SimNode) -> None:
        """Lets a sound node count as tainted, because the operator has decided a dispute against it."""
        node.replica.is_tainted = True
        self._mark(node)

    def resolve(self, replica: WatchedReplica, keep: WatchedReplica) -> None:
        """Tells a node whose state the operator keeps. Only accepting a damaged state may clear an outvoted node."""
        replica.divergence.resolve(keep.me)
        if (keep.is_tainted or self.is_accepted) and replica.was_outvoted and not replica.divergence.is_outvoted:
            replica.was_outvoted = False
            replica.batch.put(OUTVOTED, None)

    def applied(self, index: int, state: State) -> None:
        if index >= self.heals_at and STRAY.id in state.registry:
            state.drop_entry(STRAY)
            self._counts["healed"] += 1

    def installed(self, replica: WatchedReplica) -> None:
        """Records whether the snapshot that a node has just installed is damaged."""
        is_damaged = STRAY.id in replica.state.registry
        replica.is_tainted = is_damaged or replica.divergence.is_outvoted
        replica.batch.put(TAINTED, b"1" if replica.is_tainted else None)
        self._counts["damaged copies" if is_damaged else "sound copies"] += 1
        if is_damaged:
            self.nodes.add(replica.me)

    def problem(self, replica: WatchedReplica) -> str:
        """Returns what is wrong with a node's verdicts on itself and its peers, or an empty string."""
        divergence, me = replica.divergence, replica.me
        if not self.nodes and (divergence.mismatches or not divergence.is_trusted):
            return f"node {me} reports a divergence, although no state was damaged"
        if replica.was_outvoted and not divergence.is_outvoted:
            return f"node {me} was outvoted, and is trusted again"
        if divergence.is_outvoted and not replica.was_outvoted:
            replica.was_outvoted = True
            replica.batch.put(OUTVOTED, b"1")
            self._counts["outvoted"] += 1
        if self.is_accepted:
            return ""
        if divergence.is_outvoted and not replica.is_tainted:
            return f"the sound node {me} is outvoted"
        blamed = {peer for peer, mismatch in divergence.mismatches.items() if mismatch.is_settled} - self.nodes
        return f"node {me} asks for the repair of the sound node {min(blamed)}" if blamed else ""
