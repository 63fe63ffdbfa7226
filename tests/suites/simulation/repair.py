"""Simulates an operator who repairs diverged nodes as docs/runbooks.md describes."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from lockd.persistence.memory import MemorySnapshots
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.taint import STRAY

if TYPE_CHECKING:
    from tests.suites.simulation.run import Simulation

LOOK_EVERY_S = 0.3

DECIDE_AFTER_S = 4.0
"""The operator chooses a state when the nodes have been unable to for this long, although all of them are up."""


class Repairer:
    """Empties the nodes that are outvoted, and decides the disputes that the nodes cannot."""

    def __init__(self, simulation: Simulation, may_act: Callable[[], bool]) -> None:
        self._sim, self._world, self._may_act = simulation, simulation.world, may_act
        self._taint, self._counts = simulation.referee.taint, simulation.referee.counts
        self._waiting_since = self._world.now
        self._look()

    def _look(self) -> None:
        self._world.later(LOOK_EVERY_S, self._look)
        nodes, now = self._sim.nodes, self._world.now
        is_up = self._may_act() and all(node.process.alive for node in nodes)
        verdicts = (node.replica.divergence for node in nodes)
        has_work = is_up and any(each.is_outvoted or each.is_disputed for each in verdicts)
        if not has_work or any(self._empty(node) for node in nodes if node.replica.divergence.is_outvoted):
            self._waiting_since = now
        elif self._sim.calm and now - self._waiting_since > DECIDE_AFTER_S:
            self._waiting_since = now
            self._decide()

    def _empty(self, node: SimNode) -> bool:
        """Restarts an outvoted node with an empty store if the others have caught up, and returns whether it did."""
        sim, process = self._sim, node.process
        leader = sim._leader()
        if leader is None or leader.replica.divergence.is_outvoted or self._lagging(leader) - {node}:
            return False
        if node.replica.journal.joined:
            if all(each.has_joined for each in sim.nodes):
                sim._replace_disk(node)
        else:  # it has copied a diverged leader's state, but has no vote yet
            self._counts["diverged while joining"] += 1
            node.kill()
            node.disk.records, node.disk.snapshot_files = {}, MemorySnapshots()
            node.boot()
        self._counts["diverged"] += not process.alive
        return not process.alive

    def _lagging(self, leader: SimNode) -> set[SimNode]:
        """Returns the members that need a snapshot from this leader."""
        followers, first = leader.replica.members.followers, leader.replica.journal.first
        return {node for node in self._sim.nodes if node.id in followers and node.replica.journal.last < first}

    def _decide(self) -> None:
        """Keeps a sound voter that the dispute names. If none can catch up, the leader's damaged state has to do.

        A restart can undo the damage while the dispute remains. If its sound nodes all lag, the healed one is kept.
        """
        leader = self._sim._leader()
        if leader is None:
            return
        lagging, members = self._lagging(leader), leader.replica.members.followers | {leader.id}
        nodes = [node for node in self._sim.nodes if node.id in members]
        voters = [node for node in nodes if node.replica.engine.is_voter]
        sound = [node for node in voters if node not in lagging and node.replica.is_tainted == self._taint.is_accepted]
        disputes = [node.replica.divergence.mismatches for node in nodes if node.replica.divergence.is_disputed]
        if sound and not disputes:
            return
        named = [node for node in voters if node not in lagging and any(node.id in peers for peers in disputes)]
        healed = [node for node in named if STRAY.id not in node.replica.state.registry]
        choices = healed if sound and healed and set(sound).isdisjoint(named) else sound
        keep = max(choices, key=lambda node: sum(node.id in peers for peers in disputes), default=leader)
        self._counts["disputes decided" if sound else "damage accepted"] += 1
        self._taint.is_accepted |= not sound
        if keep not in sound and not self._taint.is_accepted:
            for node in nodes:
                if keep.id in node.replica.divergence.mismatches or node.id in keep.replica.divergence.mismatches:
                    self._taint.overrule(node)
        for node in sorted(nodes, key=lambda node: node is keep):
            node.process.call(self._taint.resolve, node.replica, keep.replica)
