"""Simulates slow disks and links that begin and end suddenly: `python -m tests.suites.simulation.slowness`.

Most seeds have no other fault but the loss of the leader, and check progress as well as safety. The rest mix the
slowness with all faults of run.py.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from lockd.machine.commands import Barrier, Batch, CallId
from lockd.raft import codec
from lockd.raft.errors import RaftError
from lockd.raft.journal import NO_OP
from lockd_client import LockdError, LockLost
from tests.suites.simulation.mutants_of_slowness import SLOWNESS
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.python_client import PythonProcess
from tests.suites.simulation.referee import Violation
from tests.suites.simulation.run import Result, Simulation, mutated, program, run_simulation

CASES = (("disks", 1), ("followers", 1), ("links", 1), ("disks", 2), ("followers", 2), ("links", 2), ("disks", 3))
"""What becomes slow, and how many seconds a sync or a round trip then takes."""

ENDINGS = ("recovery", "killed leader", "frozen leader", "hung disk", "stall")
WITH_OTHER_FAULTS = 4
"""One of this many seeds has the faults of run.py too."""

TTL_S = TIMEOUT_S = 30
STALL_S = 5.0
BURST_CALLS, BURST_ROUNDS_MAX = 360, 5
"""The calls of a burst count as those of one caller, who gets only a share of each entry."""
BUSY_ROUNDS_MAX = 2.8
"""A call to a busy follower takes two rounds, and the time by which that follower's syncs lag behind the quorum's."""
IDLE_ROUNDS, IDLE_ENTRIES_MAX = 20, 6
"""In the time of this many rounds of replication, an idle cluster may append this many entries without commands."""


class Program(PythonProcess):
    """A program that has the default TTL and timeout, and must never fail."""

    def __init__(self, simulation: Simulation, name: str) -> None:
        super().__init__(simulation.world, simulation.network, simulation.referee, name)

    def _timeout(self) -> float:
        return TIMEOUT_S


class Job(Program):
    """Holds one lock until it is told to stop."""

    may_lose_lock = False

    async def _program(self) -> None:
        lock = self._client.lock(self.name, TTL_S)
        await lock.acquire()
        while lock.owned and not self.stopping:
            await asyncio.sleep(0.5)
        if not lock.owned and not self.may_lose_lock:
            raise Violation("the job has lost its lock")
        self._referee.counts["jobs kept" if lock.owned else "jobs lost"] += 1
        with contextlib.suppress(LockLost):
            await lock.release()


class Command(Program):
    """Connects, takes a lock and releases it."""

    async def _program(self) -> None:
        lock = self._client.lock(self.name, TTL_S)
        try:
            await lock.acquire()
            await lock.release()
        except LockdError as error:
            raise Violation(f"{self.name} has failed: {error}") from error
        self._referee.counts["commands"] += 1
        await self._client.close()


class SlowSimulation(Simulation):
    """Has disks and links that can be slowed down, and the random faults of its base class."""

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, nodes)
        self.fault_mix = replace(self.fault_mix, faults=(*self.fault_mix.faults, "change_speed", "change_speed"))

    def slow_down(self, what: str, seconds: float) -> None:
        leader = self._leader()
        self.network.distance_s = seconds / 2 if what == "links" else 0.0
        for node in self.nodes:
            node.disk.sync_s = seconds if what == "disks" or (what == "followers" and node is not leader) else 0.0

    def _change_speed(self) -> None:
        self.slow_down(*self.rng.choice((*CASES, *[("nothing", 0)] * 3)))

    def clear_faults(self) -> None:
        super().clear_faults()
        self.slow_down("nothing", 0)


class ProgressSimulation(SlowSimulation):
    """Slows a cluster down while a job holds a lock, and checks that it goes on serving at the speed that it can."""

    settle_s = 2.0

    def __init__(self, seed: int, nodes: int = 3) -> None:
        super().__init__(seed, nodes)
        self._what, self._round_s = CASES[seed % len(CASES)]
        self._ending = ENDINGS[seed % len(ENDINGS)]
        self.fault_mix = replace(self.fault_mix, priority_max=0, always_pipelines=False)
        self.network.is_steady = True
        for node in self.nodes:
            node.settings = replace(node.settings, checkpoint_gap_s=10.0, compact_entries=10_000)

    def run(self) -> Counter[str]:
        self.clear_faults()
        self._wait(3.0)
        job = Job(self, "job")
        self._wait(self.rng.uniform(2.0, 12.0))
        leader = self._leader()
        assert leader is not None
        term = leader.replica.engine.term

        self.slow_down(self._what, self._round_s)
        self._run_command()
        for node in self.nodes:
            self._time_call(node)
        self._check_idle(leader)
        self._check_calls(leader)
        self._check_burst()
        if self._what == "disks":
            self._check_busy(leader)
        if self._ending == "stall":
            self._stall_disks()
        if self._leader() is not leader or leader.replica.engine.term != term:
            raise Violation(f"the leader has changed under {self._what}:{self._round_s}")
        if self._ending not in ("recovery", "stall"):
            job.may_lose_lock = self._round_s > 1  # An election and a renewal take about eight rounds.
            self._replace(leader)

        self.clear_faults()
        self._wait(5 * self._round_s)
        if (took_s := self._run_command()) > 3.0:
            raise Violation(f"a command takes {took_s:.1f} s after the recovery")
        job.stopping = True
        self._await_clients([job])
        return self.referee.counts

    def _wait(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def _time(self, is_over: Callable[[], Any], limit_s: float, problem: str) -> float:
        """Returns how long it takes until the condition holds. Raises Violation after the limit."""
        began = self.world.now
        while not is_over():
            if self.world.now - began > limit_s:
                raise Violation(f"{problem} within {limit_s:.1f} s, under {self._what}:{self._round_s}")
            self._wait(0.02)
        return self.world.now - began

    def _run_command(self) -> float:
        command = Command(self, f"command{len(self.world.processes)}")
        took_s = self._time(lambda: command.is_done, TIMEOUT_S, "a command does not end")
        command.kill()
        return took_s

    def _time_call(self, node: SimNode) -> tuple[CallId, float]:
        """Commits a command through this node, and returns its call ID and the time that it took."""
        call = node.replica.calls.new_call()
        results: list[object] = []
        node.process.call(node.replica.calls.submit, Barrier(call=call), results.append, TIMEOUT_S)
        took_s = self._time(lambda: results, TIMEOUT_S, "a call is not answered")
        if isinstance(results[0], RaftError):
            raise Violation(f"a call through node {node.id} has failed: {results[0]}")
        return call, took_s

    def _check_idle(self, leader: SimNode) -> None:
        """Checks that every node keeps its leader, and that the entries for the clock leave time for calls."""
        first = leader.replica.journal.last + 1
        for _ in range(10 * IDLE_ROUNDS * self._round_s):
            self._wait(0.1)
            if lost := [node.id for node in self.nodes if node.replica.leader != leader.id]:
                raise Violation(f"nodes {lost} report no leader under {self._what}:{self._round_s}")
        if (empty := sum(not batch.commands for batch in _batches(leader, first))) > IDLE_ENTRIES_MAX:
            raise Violation(f"an idle cluster has appended {empty} entries in the time of {IDLE_ROUNDS}")

    def _check_calls(self, leader: SimNode) -> None:
        """Checks that a call can take one round of replication, and that a follower forwards it only once."""
        first = leader.replica.journal.last
        follower = self.rng.choice([node for node in self.nodes if node is not leader])
        for node in leader, follower:
            calls, times_s = zip(*(self._time_call(node) for _ in range(5)), strict=True)
            rounds = 2 if self._what == "links" and node is follower else 1
            if min(times_s) > 1.3 * rounds * self._round_s:
                raise Violation(f"calls take at least {min(times_s):.1f} s under {self._what}:{self._round_s}")
            copies = sum(command.call in calls for batch in _batches(leader, first) for command in batch.commands)
            if copies > len(calls):
                raise Violation(f"{len(calls)} calls are in the log {copies} times")
        self._run_command()

    def _check_burst(self) -> None:
        """Checks that many calls through every node share a few rounds of replication."""
        results: list[object] = []
        for node in self.nodes:
            calls = node.replica.calls
            for _ in range(BURST_CALLS // len(self.nodes)):
                node.process.call(calls.submit, Barrier(call=calls.new_call()), results.append, None)
        limit_s = BURST_ROUNDS_MAX * self._round_s
        self._time(lambda: len(results) == BURST_CALLS, limit_s, "a burst of calls is not answered")

    def _check_busy(self, leader: SimNode) -> None:
        """Checks that a call through a follower waits for only one other entry while the disks are never free."""
        until = self.world.now + 12 * self._round_s
        calls = leader.replica.calls

        def keep_busy() -> None:
            if self.world.now < until:
                calls.submit(Barrier(call=calls.new_call()), lambda _: None, None)
                leader.process.loop.call_later(0.2, keep_busy)

        leader.process.call(keep_busy)
        for _ in range(3):
            self._wait(self.rng.uniform(0.0, self._round_s))
            _, took_s = self._time_call(self.rng.choice([node for node in self.nodes if node is not leader]))
            if took_s > BUSY_ROUNDS_MAX * self._round_s:
                raise Violation(f"a call to a busy follower takes {took_s:.1f} s under disks:{self._round_s}")
        self._wait(max(0.0, until - self.world.now))

    def _stall_disks(self) -> None:
        """Makes all disks fast, and then stalls them once."""
        self.clear_faults()
        self._wait(20.0)
        self.slow_down("disks", STALL_S)
        self._wait(1.0)
        self.clear_faults()
        self._run_command()

    def _replace(self, leader: SimNode) -> None:
        """Makes the leader fail, and checks that another is elected in a few rounds."""
        term = leader.replica.engine.term
        limit_s = 2.0 + 6 * self._round_s
        if self._ending == "killed leader":
            leader.kill()
        elif self._ending == "frozen leader":
            leader.process.pause(limit_s)
        else:
            limit_s += 3 * self._round_s
            leader.disk.sync_s = limit_s
            leader.process.call(
                leader.replica.calls.submit, Barrier(call=leader.replica.calls.new_call()), lambda _: None, None
            )

        def has_successor() -> bool:
            successor = self._leader()
            return successor not in (None, leader) and bool(successor and successor.replica.reaches_leader)

        self._time(has_successor, limit_s, f"the {self._ending} is not replaced")
        successor = self._leader()
        assert successor is not None
        self.referee.counts["elections"] += 1
        self.referee.counts["terms"] += successor.replica.engine.term - term
        self._run_command()


def _batches(node: SimNode, first: int) -> list[Batch]:
    """Returns the batches in a node's log, from this index on."""
    journal = node.replica.journal
    stored = (journal.entry(index)[0] for index in range(first, journal.last + 1))
    entries = (codec.decode_entry(data[1:]) for data in stored if data != NO_OP)
    return [entry for entry in entries if isinstance(entry, Batch)]


def simulate(seed: int, nodes: int = 3, mutant: str = "", *, is_control: bool = False) -> Result:
    """Runs one seed, without the rule that `mutant` names."""
    kind = SlowSimulation if seed % WITH_OTHER_FAULTS == 0 else ProgressSimulation
    with mutated(SLOWNESS, mutant, is_control=is_control):
        return run_simulation(kind, seed, nodes)


if __name__ == "__main__":
    program(SLOWNESS, simulate)()
