"""Runs simulations: `python -m tests.suites.simulation.run --seeds 500 --first 1`. Prints the seeds that fail.

Everything that happens follows from the seed. `--first SEED --seeds 1` repeats a failure, under any PYTHONHASHSEED.
"""

import contextlib
import logging
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations, repeat
from multiprocessing import get_context
from random import Random
from unittest.mock import patch

import click
import structlog

from lockd.machine.commands import Acquire, BeginEpoch
from lockd.raft import codec
from lockd.raft.journal import NO_OP
from lockd.raft.pipeline import Pipeline
from tests.suites.simulation.client import HASTY_SEEDS, Operator, SimClient
from tests.suites.simulation.interventions import one_admin
from tests.suites.simulation.library import simulated_library
from tests.suites.simulation.mistakes import Mistakes
from tests.suites.simulation.modes_client import ModesClient, SizeOperator
from tests.suites.simulation.mutants import HARMLESS, MUTANTS, Mutants
from tests.suites.simulation.mutants_of_client import CLIENT
from tests.suites.simulation.mutants_of_mistakes import MISTAKES, there_is_no_pre_vote
from tests.suites.simulation.mutants_of_modes import MODES
from tests.suites.simulation.mutants_of_runs import RUNS
from tests.suites.simulation.mutants_of_stops import STOPS
from tests.suites.simulation.mutants_of_waits import WAITS
from tests.suites.simulation.network import Network
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.python_client import PythonClient, PythonProcess
from tests.suites.simulation.quota_operator import QuotaOperator
from tests.suites.simulation.referee import Referee, Violation
from tests.suites.simulation.reference import Reference, tiny_limits
from tests.suites.simulation.runs_client import Ledger, RunOperator, RunsClient
from tests.suites.simulation.steering import STEERING
from tests.suites.simulation.stock_callers import Calm, Crowd, StockClient
from tests.suites.simulation.stops_client import StopOperator, StopsClient
from tests.suites.simulation.world import Process, World

PATIENCE_S = 60.0
FAILURES_MAX = 10
"""A run ends early once this many seeds have failed."""
WITH_QUOTAS = 5
"""One of this many seeds uses quotas."""
WITHOUT_MODES = 3
"""One of this many seeds uses only plain locks. The others also use slots, trees, conversions and hand-over,
and half of them run records.
"""
WITH_STOPS = 2 * WITHOUT_MODES
"""In one of this many seeds, operators tell the holders of plain locks to stop."""
WITH_OVERLOAD = WITH_QUOTAS
"""One of this many seeds overloads a lock. It is never one with quotas, which would turn the crowd away."""
RECOVERY_S, CALM_S = 7.0, 5.0
"""The last pauses and delayed messages take this long to wear off, and progress is then checked for this long."""


@dataclass(frozen=True)
class FaultMix:
    """Sets which faults a seed has, and how often they occur. Each seed draws its own mix.

    Some bugs show only if certain faults are absent (Groce et al., Swarm Testing, ISSTA 2012).
    """

    clients: int
    compact_entries: int
    loss: float
    repeats: float
    lateness: float
    late_s: float
    late_kind: str
    deadly_writes: float
    unlucky_leaders: float
    """The share of leaders that suffer a fault just after their election, before they commit anything."""
    between_faults_s: float
    faults: tuple[str, ...]
    distance_s: float
    always_pipelines: bool
    """Whether leaders keep several entries in flight even if the round trip is too short to make that worthwhile."""
    priority_max: int
    """Each process draws its priority up to this number, so the nodes' files disagree."""
    member_faults: tuple[str, ...] = ()
    """The multi-step faults of members.py to choose from. By default these are all."""
    has_quotas: bool = False
    """Whether quotas are used regardless of the seed."""
    is_hasty: bool = False
    """Whether clients cancel requests at once, regardless of the seed."""
    has_deadlines: bool = False
    """Whether only the deadlines of their calls limit the waits for an overloaded lock, regardless of the seed."""
    size: int = 0
    """The number of members that the operator of members.py aims for. By default it keeps changing."""
    mistakes: tuple[str, ...] = ()
    """The operator's mistakes. By default the seed chooses three."""

    @classmethod
    def drawn(cls, rng: Random) -> FaultMix:
        return cls(
            clients=rng.choice((2, 4, 6)),
            compact_entries=rng.choice((8, 20, 60)),
            loss=rng.choice((0.0, 0.02, 0.1)),
            repeats=rng.choice((0.0, 0.02, 0.3)),
            lateness=rng.choice((0.01, 0.05, 0.2)),
            late_s=rng.choice((0.1, 1.0, 4.0)),
            late_kind=rng.choice(("", "", "next_node_idx", "response_vote", "append_entries")),
            unlucky_leaders=rng.choice((0.0, 0.0, 0.4, 0.9)),
            deadly_writes=rng.choice((0.0, 0.0, 0.005)),
            between_faults_s=rng.choice((0.2, 0.7, 2.0)),
            faults=tuple(sorted(rng.sample(FAULTS, rng.randint(2, len(FAULTS))))),
            distance_s=rng.choice((0.0, 0.0, 0.01, 0.03)),
            always_pipelines=rng.random() < 0.5,
            priority_max=rng.choice((0, 3)),
        )


FAULTS = (
    "crash", "crash_leader", "crash_all", "restart", "pause", "pause_leader", "cut", "cut_off_leader", "cut_off",
    "heal", "slow_disk", "slow_leader", "lose_disk",
    "lose_only_witness", "stall", "depose_leader", "overtake_leader", "client_dies", "client_sleeps",
)  # fmt: skip


class Simulation:
    """Simulates a cluster with its clients and faults, all derived from one seed."""

    faults_s, settle_s = 25.0, 8.0

    def __init__(self, seed: int, nodes: int = 3) -> None:
        self.seed, self.world = seed, World(seed)
        self.rng = self.world.rng
        self.fault_mix = FaultMix.drawn(self.rng)
        self.network = Network(self.world)
        self.network.distance_s = self.fault_mix.distance_s
        self._degrade_network()
        self.referee = Referee(self.world)
        members = frozenset(range(1, nodes + 1))
        self.nodes = [
            SimNode(self.world, self.network, self.referee, id, members, self.fault_mix.compact_entries)
            for id in sorted(members)
        ]
        for node in self.nodes:
            node.disk.on_death = partial(self._crash_node, node)
        self.referee.nodes = self.network.nodes
        self.referee.founders = members
        self.clients: list[SimClient | PythonProcess] = []
        self.dead: set[str] = set()
        self.uses_modes = self.uses_runs = self.uses_stops = False
        self.uses_model = True
        self.uses_python = False
        """Whether some clients run the real Python client. The others use the protocol directly."""
        self._ledger = Ledger()
        self._tickets: list[int] = []
        self.calm = False
        self.quiet_until = 0.0
        """No other fault begins before this time, because a multi-step fault is in progress."""
        self.is_truce = False
        """While this is true, the remaining steps of earlier faults are skipped too."""

    def run(self) -> Counter[str]:
        """Runs the simulation. Returns how often each thing happened. Raises Violation, or what a node failed with."""
        for node in self.nodes:
            self.world.later(self.rng.uniform(0, 0.5), node.boot)
        for _ in range(self.fault_mix.clients):
            self._new_client()
        operators: list[SimClient] = [Operator(self.world, self.network, self.referee, self.dead)]
        if self.seed % WITH_QUOTAS == 0 or self.fault_mix.has_quotas:
            operators.append(QuotaOperator(self.world, self.network, self.referee))
        if self.uses_model and (self.uses_modes or self.uses_stops):
            self.referee.reference = Reference()
        self.referee.has_plain_locks = not self.uses_modes
        if self.uses_modes:
            operators.append(SizeOperator(self.world, self.network, self.referee))
        if self.uses_runs:
            operators.append(RunOperator(self.world, self.network, self.referee))
        if self.uses_stops:
            operators.append(StopOperator(self.world, self.network, self.referee))
        operators += self._further_clients()
        self.world.later(2.0, self._begin_faults)
        self.world.run(self.faults_s)
        self._end_faults()
        self.world.run(self.faults_s + self.settle_s)
        for client in [*self.clients, *operators]:
            client.stopping = True
        self._await_clients([*self.clients, *operators])
        self._stop_time()
        self.referee.check_settled(self.dead)
        return self.referee.counts

    def _further_clients(self) -> list[SimClient]:
        """Starts the clients that a subclass adds. Like operators, they are never killed or paused."""
        return []

    def _new_client(self) -> None:
        parts = self.world, self.network, self.referee, f"client{len(self.clients) + 1}"
        if not self._is_next_client_python():
            self.clients.append(StopsClient(*parts) if self.uses_stops else SimClient(*parts))
        elif self.uses_runs:
            self.clients.append(RunsClient(*parts, self._tickets, self._ledger))
        else:
            self.clients.append(ModesClient(*parts, self._tickets) if self.uses_modes else PythonClient(*parts))

    def _is_next_client_python(self) -> bool:
        period = 4 if self.uses_modes else 2  # Only the Python clients use every mode, so more of them are needed.
        return self.uses_python and (len(self.clients) + 1) % period != 0

    def _degrade_network(self) -> None:
        self.network.loss, self.network.repeats = self.fault_mix.loss, self.fault_mix.repeats
        self.network.lateness, self.network.late_s = self.fault_mix.lateness, self.fault_mix.late_s
        self.network.late_kind = self.fault_mix.late_kind

    def enable_faults(self) -> None:
        """Makes the network and the disks fail at this seed's rates."""
        self._degrade_network()
        for node in self.nodes:
            node.disk.deadly = self.fault_mix.deadly_writes

    def clear_faults(self) -> None:
        """Repairs the network and the disks, and starts the nodes that are down."""
        self.network.cut.clear()
        self.network.loss = self.network.repeats = self.network.lateness = 0.0
        self.network.late_kind = ""
        for node in self.nodes:
            node.disk.slowness, node.disk.deadly = 1.0, 0.0
            if not node.process.alive:
                node.boot()

    def _begin_faults(self) -> None:
        self.enable_faults()
        self._inject_fault()
        if self.fault_mix.unlucky_leaders:
            self._watch_leaders(0)

    def _end_faults(self) -> None:
        self.calm = True
        self.clear_faults()

    def _await_clients(self, clients: list[SimClient | PythonProcess]) -> None:
        """Waits until each client has released what it holds. What remains has no TTL, or no living client."""
        until = self.world.now + PATIENCE_S
        while any(client.process.alive and not client.is_done for client in clients):
            self.world.run(self.world.now + 1.0)
            if self.world.now > until:
                late = [client.name for client in clients if client.process.alive and not client.is_done]
                raise Violation(f"{late} do not come to an end")
        self.world.run(self.world.now + self.settle_s)

    def _stop_time(self) -> None:
        """Stops at a moment when no entry is under way, so that the states of the nodes can be compared."""
        for client in self.clients:
            client.kill()
        for _ in range(200):
            if len({node.replica.journal.applied for node in self.nodes}) == 1:
                return
            self.world.run(self.world.now + 0.01)

    # -- faults

    def _inject_fault(self) -> None:
        if self.calm:
            return
        if self.world.now >= self.quiet_until:
            kind = self.rng.choice(self.fault_mix.faults)
            self.referee.counts[kind] += 1
            getattr(self, f"_{kind}")()
        self.world.later(self.rng.expovariate(1 / self.fault_mix.between_faults_s), self._inject_fault)

    def _watch_leaders(self, term: int) -> None:
        leader = self._leader()
        if leader and leader.replica.engine.term > term:
            term = leader.replica.engine.term
            if self.rng.random() < self.fault_mix.unlucky_leaders:
                unlucky = self.rng.choice((self._crash_node, self._pause, lambda node: self._cut_off(node.name)))
                self.world.later(self.rng.choice((0.0, 0.004, 0.02)) * self.rng.random(), unlucky, leader)
        if not self.calm:
            self.world.later(0.002, self._watch_leaders, term)

    def _leader(self) -> SimNode | None:
        """Returns the node with the highest term among those that consider themselves the leader."""
        leaders = [node for node in self.nodes if node.process.alive and node.replica.engine.is_leader]
        return max(leaders, key=lambda node: node.replica.engine.term, default=None)

    def _crash_node(self, node: SimNode) -> None:
        if node.process.alive and not self.is_truce:
            node.kill()
            self.world.later(self.rng.choice((0.05, 1.0, 6.0)) * self.rng.random(), self._reboot, node)

    def _reboot(self, node: SimNode) -> None:
        if not node.process.alive:
            node.boot()

    def _crash(self) -> None:
        self._crash_node(self.rng.choice(self.nodes))

    def _crash_leader(self) -> None:
        if leader := self._leader():
            self._crash_node(leader)

    def _crash_all(self) -> None:
        for node in self.nodes:
            self._crash_node(node)

    def _restart(self, node: SimNode | None = None) -> None:
        """Restarts a node as an operator does, transferring leadership first."""
        if self.is_truce:
            return
        node = node or self.rng.choice(self.nodes)
        node.process.call(node.replica.transfer_leadership)
        self.world.later(self.rng.uniform(0.05, 0.5), self._end_restart, node, node.process)

    def _end_restart(self, node: SimNode, handing_over: Process) -> None:
        if not self.is_truce:
            self._crash_node(node)
        elif handing_over.alive:
            node.kill()
            node.boot()

    def _pause(self, node: SimNode | None = None) -> None:
        if self.is_truce:
            return
        node = node or self.rng.choice(self.nodes)
        node.process.pause(self.rng.choice((0.3, 1.5, 5.0)) * self.rng.random())

    def _pause_leader(self) -> None:
        self._pause(self._leader())

    def _names(self) -> list[str]:
        clients = [client.name for client in self.clients if client.process.alive]
        return [node.name for node in self.nodes] + clients

    def _cut(self) -> None:
        """Cuts the link between two processes in one direction."""
        one, two = self.rng.sample(self._names(), 2)
        self.network.cut.add((one, two))

    def _cut_off(self, one: str = "") -> None:
        """Cuts one process off from all others, in one direction or both."""
        if self.is_truce:
            return
        one = one or self.rng.choice(self._names())
        others = [name for name in self._names() if name != one]
        ways = self.rng.randint(1, 3)
        if ways & 1:
            self.network.cut |= {(one, other) for other in others}
        if ways & 2:
            self.network.cut |= {(other, one) for other in others}
        self.world.later(self.rng.choice((1.0, 5.0)) * self.rng.random(), self._heal)

    def _cut_off_leader(self) -> None:
        if leader := self._leader():
            self._cut_off(leader.name)

    def _heal(self) -> None:
        self.network.cut.clear()

    def _lose_disk(self) -> None:
        """Loses one disk, if all nodes have joined: no defence helps if a majority forgets."""
        node = self.rng.choice(self.nodes)
        if all(other.has_joined for other in self.nodes):
            self._crash_node(node)
            node.disk.lose()

    def _lose_only_witness(self) -> None:
        """Leaves the leader one follower, whose disk is lost while its acknowledgements are on their way."""
        leader = self._leader()
        if leader is None or not all(node.has_joined for node in self.nodes):
            return
        witness, *others = self.rng.sample([node for node in self.nodes if node is not leader], len(self.nodes) - 1)
        for other in others:
            self.network.cut |= {(leader.name, other.name), (other.name, leader.name)}
        if self.rng.random() < 0.5:
            self.quiet_until = self.world.now + 3.0
            self.network.cut |= set(permutations([node.name for node in (witness, *others)], 2))
            self._stall_witness(witness, leader, self.quiet_until)
        else:
            self.world.later(self.rng.uniform(0.0, 0.5), self._replace_disk, witness)
            self.world.later(self.rng.uniform(0.5, 3.0), self._heal)

    def _stall_witness(self, witness: SimNode, leader: SimNode, until: float) -> None:
        """Stalls the follower's acknowledgement of a grant until the follower is back with an empty disk."""
        if self.world.now > until or self._leader() is not leader:
            self._heal()
        elif is_granting(leader):
            self.referee.counts["stalled_witness"] += 1
            self.network.stall(witness, leader)
            self._replace_once_synced(witness, leader.replica.journal.last, self.world.now + 0.5)
            self.world.later(self.rng.uniform(0.5, 3.0), self._heal)
        else:
            self.world.later(0.002, self._stall_witness, witness, leader, until)

    def _replace_once_synced(self, witness: SimNode, index: int, until: float) -> None:
        if witness.replica.journal.synced >= index or self.world.now > until:
            self.world.later(self.rng.uniform(0.003, 0.01), self._replace_disk, witness)
        else:
            self.world.later(0.002, self._replace_once_synced, witness, index, until)

    def _replace_disk(self, node: SimNode) -> None:
        if all(other.has_joined for other in self.nodes) and not self.is_truce:
            node.kill()
            node.disk.lose()
            node.boot()

    def _stall(self) -> None:
        """Stalls a connection between two nodes in one direction."""
        self.network.stall(*self.rng.sample(self.nodes, 2))

    def _depose_leader(self) -> None:
        """Cuts the leader off, pauses it while it writes an entry, and lets it come back under another leader."""
        leader = self._leader()
        if leader is None:
            return
        if self.rng.random() < 0.5:
            self._heal()
            self.quiet_until = self.world.now + 4.0
        others = [node.name for node in self.nodes if node is not leader]
        self.network.cut |= set(permutations([leader.name, *others], 2))
        self.world.later(self.rng.uniform(0.3, 0.9), self._pause_at_append, leader)
        others_meet_in = self.rng.uniform(0.5, 1.5)
        self.world.later(others_meet_in, self.network.cut.difference_update, set(permutations(others, 2)))
        self.world.later(others_meet_in, self._await_successor, leader.replica.engine.term)

    def _pause_at_append(self, leader: SimNode) -> None:
        replica = leader.replica

        def pause() -> None:
            replica.on_append = None
            if not self.is_truce:
                leader.process.pause(self.rng.uniform(0.7, 1.5))

        replica.on_append = pause

    def _await_successor(self, term: int) -> None:
        """Waits for the next leader. Later the old one comes back, the new one hands over, and clients sleep."""
        leader = self._leader()
        if self.calm:
            return
        if leader is None or leader.replica.engine.term <= term or not leader.replica.reaches_leader:
            self.world.later(0.005, self._await_successor, term)
            return
        self.referee.counts["deposed"] += 1
        back_in = self.rng.uniform(0.2, 0.8)
        self.world.later(back_in, self._heal)
        self.world.later(back_in + self.rng.uniform(0.1, 0.25), self._restart, leader)
        for client in self.clients:
            if self.rng.random() < 0.7:
                asleep_in = back_in * self.rng.uniform(0.3, 1.0)
                self.world.later(asleep_in, client.process.pause, self.rng.uniform(1.0, 6.0))

    def _overtake_leader(self) -> None:
        """Cuts the leader off until a moment after another one is elected. Clients sleep, so that their leases end."""
        leader = self._leader()
        if leader is None:
            return
        self._heal()
        self.quiet_until = self.world.now + 4.0
        others = [node.name for node in self.nodes if node is not leader]
        self.network.cut |= set(permutations([leader.name, *others], 2)) - set(permutations(others, 2))
        self._await_rival(leader.replica.engine.term, self.world.now + 2.0)
        for client in self.clients:
            if self.rng.random() < 0.7:
                client.process.pause(self.rng.uniform(1.0, 6.0))

    def _await_rival(self, term: int, until: float) -> None:
        leader = self._leader()
        if leader and leader.replica.engine.term > term:
            self.referee.counts["overtaken"] += 1
            self.world.later(self.rng.uniform(0.0, 0.4), self._heal)
        elif self.world.now < until:
            self.world.later(0.005, self._await_rival, term, until)
        else:
            self._heal()

    def _slow_disk(self) -> None:
        self.rng.choice(self.nodes).disk.slowness = self.rng.choice((1.0, 1.0, 10.0, 60.0))

    def _slow_leader(self) -> None:
        """Makes the leader's disk the only slow one. Sometimes other faults wait until it is about to step aside."""
        leader = self._leader()
        if leader and self.rng.random() < 0.5:
            self.quiet_until = self.world.now + self.rng.uniform(1.0, 2.5)
        for node in self.nodes:
            node.disk.slowness = self.rng.choice((10.0, 30.0)) if node is leader else 1.0

    def _client_dies(self) -> None:
        client = self.rng.choice(self.clients)
        if client.process.alive:
            client.kill()
            self.dead.add(client.name)
            self._new_client()

    def _client_sleeps(self) -> None:
        self.rng.choice(self.clients).process.pause(self.rng.choice((0.5, 3.0, 8.0)) * self.rng.random())


def is_granting(node: SimNode) -> bool:
    """Whether this leader's uncommitted entry asks for a lock for one of the leader's own clients."""
    journal = node.replica.journal
    data, _, _ = journal.entry(journal.last)
    if journal.last == journal.getRaftCommitIndex() or data == NO_OP:
        return False
    entry = codec.decode_entry(data[1:])
    commands = () if isinstance(entry, BeginEpoch) else entry.commands
    return any(isinstance(command, Acquire) and command.call.node == node.id for command in commands)


class SimulationWithMistakes(Simulation):
    """Adds an operator who makes mistakes. It runs longer, because other faults pause for some of them."""

    faults_s = 35.0

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, nodes)
        Mistakes(self)


def is_overloaded(seed: int) -> bool:
    return seed % WITH_OVERLOAD == 1


class FullSimulation(SimulationWithMistakes):
    """Adds callers without request IDs, sometimes an overloaded lock, and a calm period in which both are checked."""

    settle_s = RECOVERY_S + CALM_S

    def _end_faults(self) -> None:
        super()._end_faults()
        self.network.is_steady = True

    def _further_clients(self) -> list[SimClient]:
        parts = self.world, self.network, self.referee
        calm = Calm(since=self.faults_s + RECOVERY_S, until=self.faults_s + self.settle_s)
        clients: list[SimClient] = [StockClient(*parts, "stock", calm)]
        if is_overloaded(self.seed):
            crowd = Crowd(*parts, calm, uses_modes=self.uses_modes)
            crowd.uses_deadlines |= self.fault_mix.has_deadlines
            clients.append(crowd)
        return clients


@dataclass
class Result:
    seed: int
    counts: Counter[str]
    failure: str = ""

    @property
    def is_misfit(self) -> bool:
        """Whether the failure suggests that a mutant's patches no longer fit the code."""
        return any(error in self.failure for error in ("AttributeError", "TypeError"))


@contextlib.contextmanager
def mutated(mutants: Mutants, name: str, *, is_control: bool) -> Iterator[None]:
    """Applies a mutant, if one is named, and steers the faults towards it. A control run gets only the steering."""
    drawn = FaultMix.drawn
    with (
        mutants[name][0]() if name and not is_control else contextlib.nullcontext(),
        patch.object(FaultMix, "drawn", lambda rng: replace(drawn(rng), **STEERING.get(name, {}))),
    ):
        yield


def simulate(seed: int, nodes: int = 3, mutant: str = "", *, is_control: bool = False) -> Result:
    """Runs one seed, with the defence that `mutant` names disabled.

    Operators' mistakes take time from the other faults, so they are left out when searching for most other mutants.
    Those of waits get the ordinary seeds, but without the model, which would merely report that a rule differs.
    """
    with mutated({**MUTANTS, **HARMLESS}, mutant, is_control=is_control):
        if mutant in MODES or mutant in RUNS:
            return run_simulation(Simulation, seed, nodes, uses_modes=True, uses_runs=mutant in RUNS)
        if mutant in STOPS:  # The referee must notice these without the model's help, in holders that get no notices.
            return run_simulation(Simulation, seed, nodes, uses_stops=True, uses_model=False, uses_python=False)
        if mutant in CLIENT:
            return run_simulation(Simulation, seed, nodes)
        if mutant in MISTAKES:
            return run_simulation(SimulationWithMistakes, seed, nodes, uses_python=False)
        if mutant and mutant not in WAITS:
            with there_is_no_pre_vote():
                return run_simulation(Simulation, seed, nodes, uses_python=False)
        uses_model = not (mutant or is_overloaded(seed))  # The model takes minutes over a long queue.
        if seed % WITH_STOPS == 0:
            return run_simulation(FullSimulation, seed, nodes, uses_stops=True, uses_model=uses_model)
        workload = seed % WITHOUT_MODES
        return run_simulation(
            FullSimulation, seed, nodes, uses_modes=workload > 0, uses_runs=workload > 1, uses_model=uses_model
        )


@contextlib.contextmanager
def _hasty_transfers() -> Iterator[None]:
    """Shortens the waits before automatic transfers, so that many of them meet other faults."""
    with (
        patch.multiple("lockd.raft.succession.policy", TENURE_MIN_S=0.3, WAIT_S=0.3, WAIT_MAX_S=2.0, RECOVERY_S=1.0),
        patch.multiple("lockd.raft.succession.disk_health", SLOW_FOR_S=0.3, SYNCS_KEPT=3),
    ):
        yield


def run_simulation(
    kind: type[Simulation],
    seed: int,
    nodes: int,
    *,
    uses_modes: bool = False,
    uses_runs: bool = False,
    uses_stops: bool = False,
    uses_model: bool = True,
    uses_python: bool = True,
) -> Result:
    """Runs one simulation."""
    simulation = kind(seed, nodes)
    simulation.uses_modes, simulation.uses_runs = uses_modes, uses_runs
    simulation.uses_stops, simulation.uses_model = uses_stops, uses_model
    simulation.uses_python = uses_python
    for node in simulation.network.nodes.values():
        node.priority_max, node.is_truce = simulation.fault_mix.priority_max, lambda: simulation.is_truce
    hasty_clients = patch(
        "tests.suites.simulation.client.HASTY_SEEDS", 1 if simulation.fault_mix.is_hasty else HASTY_SEEDS
    )
    gap = (lambda _: 0.0) if simulation.fault_mix.always_pipelines else Pipeline._gap_s
    try:
        with (
            tiny_limits(seed),
            hasty_clients,
            one_admin(),
            _hasty_transfers(),
            patch.object(Pipeline, "_gap_s", gap),
            simulated_library(simulation.world, simulation.network),
        ):
            return Result(seed, simulation.run())
    except Exception as error:
        where = f"seed {seed}, {nodes} nodes, at {simulation.world.now:.3f} s: {type(error).__name__}: {error}"
        return Result(seed, simulation.referee.counts, where + "\n" + traceback.format_exc())


def silence() -> None:
    logging.disable(logging.CRITICAL)
    structlog.configure(processors=[], wrapper_class=structlog.make_filtering_bound_logger(50))


Simulate = Callable[..., Result]
"""Runs one simulation, given the seed, the number of nodes and the name of a mutant."""


@contextlib.contextmanager
def _pool(jobs: int) -> Iterator[ProcessPoolExecutor]:
    pool = ProcessPoolExecutor(jobs, get_context("spawn"), silence)
    try:
        yield pool
    finally:
        pool.shutdown(cancel_futures=True)


def many(
    seeds: Iterable[int], nodes: int, jobs: int, mutant: str = "", simulate: Simulate = simulate
) -> Generator[Result]:
    if jobs == 1:
        silence()
        yield from (simulate(seed, nodes, mutant) for seed in seeds)
        return
    with _pool(jobs) as pool:
        yield from pool.map(simulate, seeds, repeat(nodes), repeat(mutant))


def _hunt_one(name: str, nodes: int, seeds: range, jobs: int, simulate: Simulate) -> tuple[bool, str]:
    """Searches for a seed that fails only with this mutant. Returns whether there is one, and a row for the table."""
    with contextlib.closing(many(seeds, nodes, jobs, name, simulate)) as results:
        caught = next((result for result in results if result.failure), None)
    seed, what = (str(caught.seed), caught.failure.splitlines()[0]) if caught else ("-", "NOT FOUND")
    row = f"{name:<26}{nodes:<7}{seed:<7}{what.split(' s: ', 1)[-1][:120]}"
    if caught and (failure := simulate(caught.seed, nodes, name, is_control=True).failure):
        return False, f"{row}\nVIOLATION without the mutant: {failure}"
    return caught is not None and not caught.is_misfit, row


def hunt(seeds: range, jobs: int, names: Sequence[str], mutants: Mutants, simulate: Simulate) -> bool:
    """Switches off each defence, and prints the first seed that notices. Returns whether all were noticed.

    The first seed exposes most mutants, so the jobs share out the mutants. If there is only one, they share its seeds.
    """
    click.echo(f"{'mutant':<26}{'nodes':<7}{'seed':<7}what the simulator saw")
    hunt_one = partial(_hunt_one, seeds=seeds, jobs=jobs if len(names) == 1 else 1, simulate=simulate)
    found = True
    with _pool(jobs) as pool:
        for is_found, row in pool.map(hunt_one, names, [mutants[name][1] for name in names]):
            click.echo(row)
            found &= is_found
    return found


def program(mutants: Mutants, simulate: Simulate) -> click.Command:
    """Builds the command line interface for one kind of simulation."""

    @click.command()
    @click.option("--hunt", "hunting", is_flag=True, help="Search for a seed that exposes each mutant.")
    @click.option("--mutant", default="", help="Run only this mutant.")
    @click.option("--first", default=1, help="The first seed.")
    @click.option("--seeds", default=100, help="The number of consecutive seeds.")
    @click.option("--nodes", default=3, help="The initial number of nodes.")
    @click.option("--jobs", default=2, help="The number of worker processes.")
    def main(hunting: bool, mutant: str, first: int, seeds: int, nodes: int, jobs: int) -> None:
        if hunting:
            if mutant and mutant not in mutants:
                raise click.BadParameter(f"it must be one of {', '.join(mutants)}", param_hint="--mutant")
            names = [mutant] if mutant else [*mutants]
            sys.exit(0 if hunt(range(first, first + seeds), jobs, names, mutants, simulate) else 1)
        totals: Counter[str] = Counter()
        failed = []
        for result in many(range(first, first + seeds), nodes, jobs, mutant, simulate):
            totals += result.counts
            if result.failure:
                click.echo(f"VIOLATION: {result.failure}")
                failed.append(result.seed)
                if mutant or len(failed) == FAILURES_MAX:
                    break
        if failed:
            sys.exit(f"these seeds failed: {', '.join(map(str, failed))}")
        click.echo(f"{seeds} seeds from {first}, {nodes} nodes: no violation")
        click.echo(", ".join(f"{count} {what}" for what, count in sorted(totals.items())))

    return main


if __name__ == "__main__":
    program(MUTANTS, simulate)()
