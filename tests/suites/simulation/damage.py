"""Simulates damage to one node's state among crashes, compactions, snapshots and changes of membership.

Run it with `make suite NAME=simulated-damage`. It prints the first seed that fails. taint.py has the checks.
"""

import contextlib
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from lockd.machine.tables import REMOVED
from lockd.raft.errors import RaftError
from tests.suites.simulation.mutants_of_damage import MUTANTS
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.operated import OperatedSimulation
from tests.suites.simulation.repair import Repairer
from tests.suites.simulation.run import PATIENCE_S, Result, mutated, program, run_simulation

WITHOUT_DAMAGE = 5
"""One of this many seeds damages nothing, and must raise no alarm."""

FAULTS = "crash", "crash", "crash_leader", "restart", "lose_disk", "cut_off", "pause", "crash_all", "heal"


class DamagedSimulation(OperatedSimulation):
    """Has a short log, so that most absences end with a snapshot, and a single client, so that a seed is cheap."""

    faults_s, settle_s = 12.0, 2.0

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, nodes)
        rng = self.rng
        self.fault_mix = replace(self.fault_mix, clients=1, faults=FAULTS, between_faults_s=rng.choice((0.5, 1.5)))
        for node in self.all:
            node.settings = replace(node.settings, compact_entries=rng.choice((4, 4, 10)))
        self.sizes = rng.choice(((nodes,), (nodes, nodes + 1), (3, 4, 5)))
        self.wanted = rng.choice(self.sizes)
        if seed % WITHOUT_DAMAGE:
            self.world.later(rng.uniform(1.0, 7.0), self._damage if rng.random() < 0.4 else self._begin_outage)

    def _begin_faults(self) -> None:
        self._operate()
        self._begin_all_faults()

    def _begin_outage(self) -> None:
        """Stops some followers until just after the damage, when they need a snapshot and others go down instead."""
        leader = self._leader()
        followers = [node for node in self.nodes if node is not leader and node.process.alive]
        if self.calm:
            return
        if leader is None or len(followers) < 2:
            self.world.later(0.1, self._begin_outage)
            return
        self.rng.shuffle(followers)
        absent, others = followers[: len(followers) // 2], followers[len(followers) // 2 :]
        for node in absent:
            node.kill()
        _fill_log(leader)
        outage_s = self.rng.uniform(0.5, 2.5)
        back_in = outage_s + self.rng.choice((0.0, 0.3, 2.0))
        self.quiet_until = self.world.now + back_in
        self.world.later(outage_s, self._damage)
        for node in absent:
            self.world.later(back_in, self._reboot, node)
        for node in self.rng.sample(others, self.rng.randint(0, len(others))):
            self.world.later(back_in, self._crash_unless_calm, node)

    def _damage(self) -> None:
        rng, taint = self.rng, self.referee.taint
        leader = self._leader()
        node = leader if leader and rng.random() < 0.7 else rng.choice(self.nodes)
        if self.calm:
            return
        if not node.has_joined:
            self.world.later(0.1, self._damage)
            return
        if rng.random() < 0.3:
            taint.heals_at = self.referee.last_index + rng.randint(5, 60)
        if rng.random() < 0.7:
            taint.damage_memory(node)
        else:
            self._crash_node(node)
            taint.damage_store(node)
        repairs_from = rng.choice((self.world.now, self.faults_s))
        Repairer(self, lambda: self.world.now >= repairs_from)
        if rng.random() < 0.5:
            self._when(lambda: node.replica.divergence.is_outvoted, partial(self._leave_log_to, node), 6.0)

    def _leave_log_to(self, outvoted: SimNode) -> None:
        """Imitates a rolling restart after which only the outvoted node has the entries that the others lack."""
        others = [node for node in self.nodes if node is not outvoted]
        self.rng.shuffle(others)
        absent, rest = others[: len(others) // 2], others[len(others) // 2 :]
        for node in absent:
            node.kill()
            self.world.later(2.0, self._reboot, node)
        for node in rest:
            self.world.later(1.0, _fill_log, node)
            self.world.later(2.0, self._crash_unless_calm, node)
        self.quiet_until = self.world.now + 4.0

    def _crash_unless_calm(self, node: SimNode) -> None:
        if not self.calm:
            self._crash_node(node)

    def _lose_host(self, node: SimNode) -> None:
        """Only crashes the node. Two remaining voters could not repair one of them without a restore."""
        self._crash_node(node)

    def _ask(self, leader: SimNode, part: int, id: int) -> None:
        """Requests a change of the members, unless it could leave only two voters."""
        if part != REMOVED or (not self.unanswered and len(self.roster.voters.keys() - {id}) >= 3):
            super()._ask(leader, part, id)

    def _stop_time(self) -> None:
        """Waits until the damage has been noticed and repaired, as far as the nodes can tell."""
        until = self.world.now + PATIENCE_S
        while not self._is_repaired() and self.world.now < until:
            self.world.run(self.world.now + 0.5)
        super()._stop_time()

    def _is_repaired(self) -> bool:
        replicas = [node.replica for node in self.nodes if node.id in (*self.roster.voters, *self.roster.learners)]
        is_quiet = all(
            each.reaches_leader and each.members.is_member and not each.monitor.problems for each in replicas
        )
        return is_quiet and len({(len(each.state.registry), each.divergence.latest[:2]) for each in replicas}) == 1


def _fill_log(node: SimNode) -> None:
    """Proposes enough entries through a node for the log to be compacted."""

    async def propose() -> None:
        with contextlib.suppress(RaftError):
            for _ in range(node.settings.compact_entries + 2):
                await node.replica.calls.pass_barrier(1.0)

    node.process.call(lambda: node.process.start(propose()))


def simulate(seed: int, nodes: int = 3, mutant: str = "", *, is_control: bool = False) -> Result:
    """Runs one seed, with the rule that `mutant` names disabled."""
    with mutated(MUTANTS, mutant, is_control=is_control), patch("lockd.raft.compaction.RETAIN_S", 0.3):
        return run_simulation(DamagedSimulation, seed, nodes, uses_python=False)


if __name__ == "__main__":
    program(MUTANTS, simulate)()
