"""Simulates a cluster with an operator who changes its members. members.py adds multi-step faults."""

from collections.abc import Callable
from functools import partial

from lockd.machine.commands import BeginEpoch, ChangeMember
from lockd.machine.members import Configuration
from lockd.machine.outcomes import MemberChanged
from lockd.machine.tables import LEARNER, REMOVED
from lockd.persistence.memory import MemoryStore
from lockd.raft import codec
from lockd.raft.errors import RaftError
from lockd.raft.journal import NO_OP, Journal, WriteBatch
from tests.suites.simulation.node import SimNode, disk_of
from tests.suites.simulation.referee import Violation
from tests.suites.simulation.run import Simulation

MOST = 7
"""The number of available nodes, whether in service or not."""

ASK_FOR_S = 1.0


class OperatedSimulation(Simulation):
    """Starts with some of the available nodes. `nodes` lists those in service, and `all` lists every one."""

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, nodes)
        self.originals = frozenset(range(1, nodes + 1))
        self.all = list(self.nodes)
        for id in range(nodes + 1, MOST + 1):
            file = self.originals | {id}
            node = SimNode(self.world, self.network, self.referee, id, file, self.fault_mix.compact_entries)
            node.disk.on_death = partial(self._crash_node, node)
            self.all.append(node)
        for node in self.all:
            node.on_removed = partial(self._removed, node)
            node.in_service = node in self.nodes
        self.lost_hosts: set[int] = set()
        self.sizes: tuple[int, ...] = self.rng.choice(((1, 2, 3, 3, 4, 5, 5), (nodes, nodes + 1)))
        """The cluster sizes that the operator may aim for."""
        self.wanted = self.rng.choice((1, 2, 4, 5, nodes + 1, nodes + 1))
        self.between_changes_s = self.rng.choice((0.1, 0.4, 1.5))
        self.steady_from = 0.0
        """The operator requests no change before this time, because a disk was lost recently."""
        self.is_over = False
        self.unanswered: set[tuple[int, float]] = set()
        """The changes that were requested and may still take effect."""

    def _begin_faults(self) -> None:
        """Starts the operator and the faults. In half of the seeds, faults wait until the log lists the members."""
        if self.seed % 4 == 3 and len(self.nodes) >= 3:
            self._when(lambda: self._leader() is not None and self._is_intact(), self._lose_first_leader, 3.0)
            self.steady_from = self.world.now + 1.0
        self._operate()
        if self.rng.random() < 0.5:
            self._begin_all_faults()
        else:
            self._when(lambda: self.roster.is_replicated or self.world.now > 8.0, self._begin_all_faults, 10.0)

    def _begin_all_faults(self) -> None:
        super()._begin_faults()

    # -- the operator

    @property
    def roster(self) -> Configuration:
        return self.referee.roster

    def _operate(self) -> None:
        """Takes one step towards the target size, and occasionally picks a new target."""
        leader = self._leader()
        if not self.calm and self.rng.random() < 0.2:
            self.wanted = self.rng.choice(self.sizes)
        if leader and self.world.now >= self.steady_from and not self.is_over:
            self._step(leader)
        pace = 0.1 if self.calm else self.between_changes_s
        if not self.is_over:
            self.world.later(self.rng.expovariate(1 / pace), self._operate)

    def _step(self, leader: SimNode) -> None:
        roster = self.roster
        members = {**roster.voters, **roster.learners}
        gone = [id for id in sorted(self.lost_hosts) if id in members]
        living = [id for id in members if id not in self.lost_hosts]
        applying = [node.id for node in self.nodes if node.id not in members]
        if self.calm:
            self.wanted = len(living)
        if gone and (roster.learners or len(living) >= self.wanted or not roster.is_replicated):
            self._ask(leader, REMOVED, gone[0])
        elif applying:
            self._ask(leader, LEARNER, applying[0])
        elif len(living) < self.wanted or (gone and not self.calm):
            spares = [node for node in self.all if not node.in_service and node.id not in self.lost_hosts]
            if spares and not self.calm:
                self._begin_service(self.rng.choice(spares))
        elif len(living) > self.wanted and not self.calm:
            self._ask(leader, REMOVED, self.rng.choice(living))

    def _ask(self, leader: SimNode, part: int, id: int) -> None:
        async def ask() -> None:
            calls, counts = leader.replica.calls, self.referee.counts
            try:
                outcome = await calls.propose(ChangeMember(call=calls.new_call(), part=part, node=id), ASK_FOR_S)
            except RaftError:
                counts["no answer"] += 1
                return
            assert isinstance(outcome, MemberChanged)
            counts["refused" if outcome.refused else "let in" if part == LEARNER else "removal"] += 1
            self.unanswered.discard(number)

        number = len(self.referee.rosters), self.world.now
        self.unanswered.add(number)
        paused_s = max(0.0, leader.process.paused_until - self.world.now)
        self.world.later(paused_s + 2 * ASK_FOR_S, self.unanswered.discard, number)
        leader.process.call(lambda: leader.process.start(ask()))

    def _begin_service(self, node: SimNode) -> None:
        node.in_service = True
        node.disk.lose()
        node.disk.before_loss = {}
        self.nodes.append(node)
        node.boot()

    def _removed(self, node: SimNode) -> None:
        """Handles a node that stopped because it was removed."""
        self.referee.counts["removed"] += 1
        node.kill()
        if node.spare_disk:  # an old disk had come back; the one that took its place comes again
            node.disk.records, node.spare_disk = node.spare_disk, {}
            self.world.later(self.rng.uniform(0.1, 1.0), self._reboot, node)
            return
        if node in self.nodes:
            self.nodes.remove(node)
        node.in_service = False

    # -- faults

    def _reboot(self, node: SimNode) -> None:
        if node.in_service and node.id not in self.lost_hosts:
            super()._reboot(node)

    def _end_faults(self) -> None:
        for node in self.all:
            node.disk.slowness, node.disk.deadly = 1.0, 0.0
        nodes, self.nodes = self.nodes, [node for node in self.nodes if node.id not in self.lost_hosts]
        super()._end_faults()
        self.nodes = nodes

    def _is_intact(self) -> bool:
        """Returns whether a quorum would keep its data if one more disk were lost, even after pending changes."""
        if self.unanswered:
            return False
        voters = self.roster.voters
        by_id = {node.id: node for node in self.nodes if node.id not in self.lost_hosts}
        has_all = all(
            id in by_id and by_id[id].has_joined and (not self.roster.is_replicated or disk_of(by_id[id]) == disk)
            for id, disk in voters.items()
        )
        may_change = any(self._is_changing(node) or _has_queued_change(node) for node in self.nodes)
        return has_all and len(voters) >= 3 and self._has_settled() and not may_change

    def _has_settled(self) -> bool:
        """Returns whether all voters know of the last change. Until then the previous members may be needed."""
        changed_at = self.referee.rosters[-1][0] if self.referee.rosters else 0
        voters = [node for node in self.nodes if node.id in self.roster.voters]
        journals = [Journal(MemoryStore(node.disk.records), WriteBatch()) for node in voters]
        return all(journal.getRaftCommitIndex() >= changed_at for journal in journals)

    def _is_changing(self, node: SimNode) -> bool:
        """Returns whether the node's log has a membership change that no node has applied yet."""
        alive = node.process.alive
        journal = node.replica.journal if alive else Journal(MemoryStore(node.disk.records), WriteBatch())
        for index in range(max(self.referee.last_index + 1, journal.first), journal.last + 1) if len(journal) else ():
            data, _, _ = journal.entry(index)
            entry = codec.decode_entry(data[1:]) if data != NO_OP else BeginEpoch(epoch=0, version=0)
            if not isinstance(entry, BeginEpoch) and any(isinstance(each, ChangeMember) for each in entry.commands):
                return True
        return False

    def _lose_disk(self) -> None:
        if not self._is_intact():
            return
        self.steady_from = self.world.now + 1.5
        node = self.rng.choice(self.nodes)
        if self.roster.is_replicated and self.rng.random() < 0.3:
            self._lose_host(node)
        elif self.roster.is_replicated and node.old_disk and self.rng.random() < 0.5:
            self._old_disk_returns(node)
        else:
            self._crash_node(node)
            node.old_disk = dict(node.disk.records)
            node.disk.lose()

    def _lose_host(self, node: SimNode) -> None:
        """Takes a node down permanently."""
        if not self.lost_hosts & set(self.roster.voters) and len(self.lost_hosts) < 2:
            self.referee.counts["host lost"] += 1
            node.kill()
            self.lost_hosts.add(node.id)

    def _lose_first_leader(self) -> None:
        """Loses the leader's host before the log lists the members. In a larger cluster, a follower is down too."""
        leader = self._leader()
        assert leader is not None
        if self.roster.is_replicated:
            return
        self.referee.counts["first leader lost"] += 1
        self._lose_host(leader)
        self.wanted = len(self.nodes) - 1
        if len(self.nodes) >= 5:
            absent = self.rng.choice([node for node in self.nodes if node is not leader])
            absent.kill()
            self.world.later(self.rng.uniform(1.0, 4.0), self._reboot, absent)

    def _old_disk_returns(self, node: SimNode) -> None:
        """Restarts a node on the disk that it had before that was replaced."""
        if not self._was_replaced(node):
            return
        self.referee.counts["old disk returns"] += 1
        node.kill()
        node.spare_disk, node.disk.records, node.old_disk = dict(node.disk.records), dict(node.old_disk), {}
        self.world.later(self.rng.uniform(0.05, 0.5), self._reboot, node)

    def _cut_between(self, some: list[SimNode], others: list[SimNode]) -> None:
        pairs = [(one.name, other.name) for one in some for other in others]
        self.network.cut |= {*pairs, *((there, here) for here, there in pairs)}

    def _when(self, condition: Callable[[], bool], then: Callable[[], object], within_s: float = 1.5) -> None:
        """Calls `then` as soon as the condition holds, checking every millisecond."""
        if self.calm or within_s <= 0:
            return
        if condition():
            then()
        else:
            self.world.later(0.001, self._when, condition, then, within_s - 0.001)

    def _was_replaced(self, node: SimNode) -> bool:
        if not node.old_disk or not self.roster.is_replicated:
            return False
        old = Journal(MemoryStore(node.old_disk), WriteBatch())
        return old.joined and self.roster.is_removed(node.id, old.storage_id or node.id)

    def _replace_disk(self, node: SimNode) -> None:
        if self._is_intact():
            self.steady_from = self.world.now + 1.5
            node.old_disk = dict(node.disk.records)
            super()._replace_disk(node)

    def _lose_only_witness(self) -> None:
        if self._is_intact() and self._leader() in self.nodes:
            super()._lose_only_witness()

    def _stall(self) -> None:
        if len(self.nodes) > 1:
            super()._stall()

    def _stop_time(self) -> None:
        """Checks the final membership, leaving out nodes that are in service but not members yet."""
        self.is_over = True
        self.world.run(self.world.now + 2 * ASK_FOR_S)
        members = {**self.roster.voters, **self.roster.learners}
        if self.lost_hosts & members.keys():
            raise Violation(f"hosts {self.lost_hosts} are gone and still members: {self.roster}")
        alive = [node for node in self.nodes if node.process.alive]
        if unaware := [node.id for node in alive if self.roster.is_removed(node.id, disk_of(node))]:
            raise Violation(f"nodes {unaware} were removed and go on")
        self.nodes = [node for node in self.all if node.id in members]
        self.referee.nodes = {node.id: node for node in self.nodes}
        if dead := [node.id for node in self.nodes if not node.process.alive]:
            raise Violation(f"members {dead} have stopped")
        super()._stop_time()


def _has_queued_change(node: SimNode) -> bool:
    """Returns whether a leader may still append a change of the members, whose caller may have given up."""
    queues = node.replica.leadership.queue.queues.values() if node.process.alive else ()
    return any(type(command) is ChangeMember for queue in queues for each in queue for command in each.commands)
