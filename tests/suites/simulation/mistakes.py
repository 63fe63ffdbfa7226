"""Simulates an operator who makes mistakes, and corrects each a little later as the manual describes.

Some defences need a running peer to detect the mistake (docs/operations/backup.md). Such mistakes are made during a
*truce*, in which no other fault begins and the network loses nothing. The rest mix freely with all other faults.

    mistake                                                 expected result
    a node starts on another cluster's directory            it grants nothing and changes nothing
    some nodes' cluster.yml names only part of the cluster  they refuse to start, or form no quorum
    one node's state is edited, bypassing Raft              only that node and its copies are outvoted
    a node starts on a single-node cluster's directory *    it grants nothing
    a follower's disk is rolled back, the leader paused *   the follower rejoins empty, and no grant is lost
    a follower can send but not receive *                   the leader keeps its term

Each seed has up to three mistakes. Those marked with * need a truce.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from lockd.machine.versions import IDENTITY
from lockd.persistence.memory import MemoryStore
from lockd.raft import codec
from lockd.raft.engine.adapter import REGULAR
from lockd.raft.errors import RolledBack, VotersDropped
from lockd.raft.journal import NO_OP, Journal, WriteBatch
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.referee import Violation
from tests.suites.simulation.repair import Repairer

if TYPE_CHECKING:
    from tests.suites.simulation.run import Simulation

LAST_MISTAKE_S = 20.0

STRAGGLERS_S = 1.5
"""After the last delayed message, a truce waits this long for elections that earlier faults have started."""


class Mistakes:
    """Makes one mistake at a time in a simulation."""

    def __init__(self, simulation: Simulation) -> None:
        self._sim, self._world, self._network = simulation, simulation.world, simulation.network
        self._nodes, self._counts = simulation.nodes, simulation.referee.counts
        self._rng = Random(simulation.seed)
        self._kinds = [*simulation.fault_mix.mistakes] or self._rng.sample(sorted(self._makers()), 3)
        self._is_open = False
        self._world.later(2.5, self._next)  # after the other faults have begun

    def _makers(self) -> dict[str, Callable[[], object]]:
        return {
            "foreign directory": self._attach_foreign_directory,
            "stale file": self._install_stale_file,
            "changed state": self._change_state,
            "directory of a single node": partial(self._in_truce, self._attach_single_node_directory),
            "stale directory": partial(self._in_truce, self._take_snapshot),
            "one-way link": partial(self._in_truce, self._deafen),
        }

    def _next(self) -> None:
        if self._world.now > LAST_MISTAKE_S or not self._kinds:
            return
        if not self._is_open and all(map(_has_id_on_disk, self._nodes)):
            kind = self._kinds.pop()
            self._counts[kind] += 1
            self._is_open = kind != "changed state"
            self._makers()[kind]()
        self._world.later(self._rng.uniform(0.2, 2.0), self._next)

    def _close(self) -> None:
        self._is_open = self._sim.is_truce = False
        self._sim.quiet_until = 0.0
        self._sim._heal()
        if not self._sim.calm:
            self._sim.enable_faults()

    def _in_truce(self, mistake: Callable[[SimNode], object]) -> None:
        """Stops all other faults, and calls the mistake with the leader once the cluster has recovered."""
        sim = self._sim
        sim.is_truce, sim.quiet_until = True, float("inf")
        sim.clear_faults()

        def begin() -> None:
            leader = sim._leader()
            is_whole = all(node.has_joined and node.process.paused_until < self._world.now - 1 for node in self._nodes)
            if self._world.now > LAST_MISTAKE_S + 2:
                self._close()
            elif leader and is_whole and {node.replica.leader for node in self._nodes} == {leader.id}:
                self._counts["truce"] += 1
                mistake(leader)
            else:
                self._world.later(0.3, begin)

        self._world.later(sim.fault_mix.late_s + STRAGGLERS_S, begin)

    # -- the directory of another cluster

    def _attach_foreign_directory(self) -> None:
        node = self._rng.choice(self._nodes)
        self._attach(node, self._foreign_store(node.members))

    def _attach_single_node_directory(self, _leader: SimNode) -> None:
        node = self._rng.choice(self._nodes)
        self._attach(node, self._foreign_store(frozenset({node.id})))

    def _foreign_store(self, voters: frozenset[int]) -> dict[bytes, bytes]:
        """Returns a store with a higher term than any here, with a long or a short log, and with or without an ID."""
        term = max(node.replica.journal.term for node in self._nodes) + self._rng.randint(1, 50)
        cluster_id = self._rng.choice((0, self._rng.randrange(1, 2**64)))
        begin = codec.encode_begin(term, IDENTITY if cluster_id else IDENTITY - 2, cluster_id, 2 if cluster_id else 0)
        last = self._rng.choice((3, self._sim.referee.last_index + 100))
        batch = WriteBatch()
        journal = Journal(MemoryStore(), batch)
        for index in range(1, last + 1):
            journal.add(REGULAR + begin if index == 2 else NO_OP, index, term if index > 1 else 0)
        journal.setCurrentTerm(term, None)
        journal.setRaftCommitIndex(last)
        journal.note_state(is_stored=True)
        journal.set_joined()
        journal.set_known_voters(voters)
        journal.set_storage_id(self._rng.getrandbits(60))
        return {key: value for key, value in batch.take().items() if value is not None}

    def _attach(self, node: SimNode, records: dict[bytes, bytes]) -> None:
        node.kill()
        node.spare_disk, node.disk.records, node.is_foreign = node.disk.records, records, True
        node.boot()
        self._world.later(self._rng.uniform(1.5, 5.0), self._detach, node)

    def _detach(self, node: SimNode) -> None:
        node.kill()
        node.disk.records, node.spare_disk, node.is_foreign = node.spare_disk, {}, False
        node.boot()
        self._close()

    # -- a directory that goes back in time

    def _take_snapshot(self, leader: SimNode) -> None:
        """Leaves the leader a bare majority, and copies the disk of one follower in it."""
        witness, *others = self._rng.sample([node for node in self._nodes if node is not leader], len(self._nodes) - 1)
        lagging = others[(len(others) - 1) // 2 :]
        pairs = [(one.name, other.name) for one in lagging for other in self._nodes if other not in lagging]
        self._network.cut |= {*pairs, *((there, here) for here, there in pairs)}
        snapshot = dict(witness.disk.records)
        self._world.later(self._rng.uniform(0.3, 1.5), self._roll_back, witness, snapshot, leader)

    def _roll_back(self, witness: SimNode, snapshot: dict[bytes, bytes], leader: SimNode) -> None:
        """Restores the copied disk. The leader, which may be the only node that can detect this, is paused briefly."""
        if witness.replica.journal.writes < _journal(snapshot).writes + 3:  # the leader may have heard of none of them
            self._close()
            return
        witness.kill()
        witness.spare_disk, witness.disk.records = witness.disk.records, snapshot
        witness.expected[RolledBack] = partial(self._rejoin_empty, witness)
        leader.process.pause(0.7)
        self._sim._heal()
        witness.boot()
        self._world.later(3.0, self._check_noticed, witness)

    def _rejoin_empty(self, node: SimNode) -> None:
        self._counts["rolled back"] += 1
        node.kill()
        node.disk.records, node.spare_disk = node.spare_disk, {}  # what it acknowledged counts as for a lost disk
        node.disk.lose()
        node.boot()

    def _check_noticed(self, node: SimNode) -> None:
        if RolledBack in node.expected:
            raise Violation(f"node {node.id} runs on a disk that went back in time, although the leader can tell")
        self._close()

    # -- a stale cluster.yml

    def _install_stale_file(self) -> None:
        """Gives some nodes a cluster.yml that names only part of the cluster, which cuts them off from the rest."""
        named = self._rng.sample(self._nodes, self._rng.choice((1, len(self._nodes) // 2 + 1, len(self._nodes) - 1)))
        stale = named[: max(1, len(named) - 1)]
        for node in stale:
            node.kill()
            node.stale_file = frozenset(each.id for each in named)
            node.expected[VotersDropped] = partial(self._refused, node)
            node.boot()
        if self._rng.random() < 0.5:
            self._network.cut |= {(named[-1].name, node.name) for node in stale}
        self._world.later(self._rng.uniform(2.0, 5.0), self._correct_files, stale)

    def _refused(self, node: SimNode) -> None:
        self._counts["file refused"] += 1
        node.kill()
        node.expected[VotersDropped] = partial(self._refused, node)

    def _correct_files(self, nodes: list[SimNode]) -> None:
        for node in nodes:
            node.kill()
            node.stale_file = frozenset()
            node.expected.clear()
            node.boot()
        self._close()

    # -- a node that can send but not receive

    def _deafen(self, leader: SimNode) -> None:
        deaf = self._rng.choice([node for node in self._nodes if node is not leader])
        unheard = self._rng.choice((self._nodes, [leader]))
        self._network.cut |= {(node.name, deaf.name) for node in unheard}
        self._world.later(3.0, self._check_leader, leader, leader.replica.journal.term)

    def _check_leader(self, leader: SimNode, term: int) -> None:
        has_handed_over = term in leader.replica.untrusted_terms
        if leader.replica.journal.term != term and not has_handed_over:
            raise Violation(f"a node that does not hear the leader has deposed it: term {term} is over")
        self._close()

    # -- a state that differs

    def _change_state(self) -> None:
        """Gives one node a record that no entry made, as a fault of lockd or an edit of its store would."""
        node = self._rng.choice(self._nodes)
        if node.process.alive:
            self._sim.referee.taint.damage_memory(node)
            Repairer(self._sim, lambda: not self._is_open)


def _journal(records: dict[bytes, bytes]) -> Journal:
    return Journal(MemoryStore(records), WriteBatch())


def _has_id_on_disk(node: SimNode) -> bool:
    """Returns whether the node runs, votes, and would know after a crash that the cluster's ID is committed."""
    if not node.has_joined:
        return False
    return 0 < node.replica.state.scalars.cluster_since <= _journal(node.disk.records).commit
