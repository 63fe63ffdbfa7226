"""Defines what a trial consists of, lists the presets of `make faults`, and carries a plan out."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from tests.compatibility.released import unpack_code
from tests.suites.faults.control import MEMBERS_MAX, PREVIOUS, Operator
from tests.suites.faults.kinds.catalog import FAULTS, FINISH_UPGRADE, GROUPS, UPGRADE
from tests.suites.faults.kinds.tasks import check_quotas
from tests.suites.faults.network import Network
from tests.suites.faults.trial import QUEUE_WORKLOADS, Trial
from tests.suites.faults.walk import Walk
from tests.suites.faults.workloads.catalog import WORKLOADS
from tests.suites.faults.workloads.host import RELIABLE
from tests.support.load import LoadProcesses


@dataclass(frozen=True)
class Plan:
    """The faults, the workloads and the cluster of a trial. `faults` may include the names of groups."""

    faults: Sequence[str]
    workloads: Sequence[str] = tuple(name for name, kind in WORKLOADS.items() if kind.is_default)
    nodes: int = 3
    tls: bool = True
    rounds: int = 1
    minutes: float = 0.0
    rate: float = 30.0
    pace: float = 10.0
    ttl: float = 30.0
    is_walk: bool = False
    """Whether the tasks are interrupted, checked and ordered as walk.py describes."""
    purpose: str = ""
    """What a preset checks."""

    @property
    def fault_names(self) -> list[str]:
        """The single faults. A restore needs a backup. Without TLS, there are no certificates to renew."""
        names = dict.fromkeys(name for each in self.faults for name in GROUPS.get(each, [each]))
        if "restore" in names:
            names["back-up"] = None
        return [name for name in names if self.tls or name not in ("renew-certificates", "replace-ca")]

    @property
    def workload_names(self) -> list[str]:
        """The chosen workloads, and those that the faults need."""
        wanted = {*self.workloads, *(FAULTS[name].needs for name in self.fault_names)}
        return [name for name in WORKLOADS if name in wanted]


PRESETS = {
    "operations": Plan(
        ["processes", "tasks", "members", "hosts", "mistakes"],
        minutes=5,
        rate=500,
        is_walk=True,
        purpose="One cluster survives a random walk through operators' tasks, under load.",
    ),
    "partitions": Plan(["network"], purpose="Three nodes stay safe while packets are dropped in eight ways."),
    "partitions-of-five": Plan(
        ["network"], nodes=5, purpose="Five nodes stay safe while packets are dropped in eight ways."
    ),
    "crashes": Plan(
        ["kill-leader", "stop-leader", "kill-all"],
        tls=False,
        rounds=2,
        purpose="No lock is lost when the leader or all nodes die.",
    ),
    "queue-order": Plan(
        ["kill", "kill-leader", "stop-leader", "transfer"],
        [*QUEUE_WORKLOADS],
        tls=False,
        rounds=5,
        purpose="Waiters keep their places when nodes die or the leader changes.",
    ),
    "failovers": Plan(
        ["leader"],
        ["holders"],
        rounds=25,
        ttl=10,
        purpose="Holders with a TTL of 10 s keep their locks through 50 failovers.",
    ),
    "lost-locks": Plan(
        ["clients"],
        ["holders"],
        tls=False,
        rounds=25,
        purpose="Paused and disconnected holders stop before their locks pass on.",
    ),
    "crontabs": Plan(
        ["kill", "kill-leader", "stop-leader", "transfer"],
        ["crontabs"],
        rounds=2,
        minutes=5,
        purpose="20 cron jobs run once each time, on three hosts that crash and restart.",
    ),
    "everything": Plan([*GROUPS], purpose="Every kind of client survives every kind of fault."),
}


def carry_out(plan: Plan, seed: int, folder: Path) -> Trial:
    """Runs a trial to its end, and raises AssertionError if it fails. Call it under `run_isolated()`."""
    faults, workloads = plan.fault_names, plan.workload_names
    has_unlucky_host = any(name in GROUPS["clients"] for name in faults)
    network = Network(MEMBERS_MAX if "add" in faults else plan.nodes, len(RELIABLE) + has_unlucky_host)
    operator = Operator(folder / "cluster", network, Random(seed), tls=plan.tls, ttl=plan.ttl)
    addresses = {id: host.address for id, host in network.nodes.items()}
    operator.holds_version = FINISH_UPGRADE in faults
    walk = None
    if plan.is_walk:
        walk = Walk(operator, faults, unpack_code(PREVIOUS, folder / PREVIOUS), Random(f"walk/{seed}"))
        operator.between_steps = walk.interrupt
    with operator.cluster as cluster, ExitStack() as clients:
        endpoints = cluster.endpoints()  # The clients also know the nodes that may be added, and where they may move.
        if "move" in faults or "lose-host" in faults:
            endpoints += [f"{addresses[id]}:{port}" for id, (port, _) in operator.spare_ports.items()]
        environments = cluster.client_environments(len(network.clients), endpoints)

        def open_load() -> LoadProcesses:
            load = LoadProcesses(None, environments, under=lambda index: network.clients[index].under)
            operator.load = clients.enter_context(load)
            return load

        @contextmanager
        def without_clients() -> Iterator[None]:
            _end(trial, operator)
            clients.close()
            yield
            trial.change_load(open_load())
            start(plan.workload_names, addresses)

        operator.without_clients = without_clients
        try:
            trial = Trial(cluster, open_load(), operator.check_health)
            operator.begin(plan.nodes, unpack_code(PREVIOUS, folder / PREVIOUS) if UPGRADE in faults else None)
            start = partial(trial.start_workloads, seed=seed, rate=plan.rate, pace=plan.pace, ttl=plan.ttl)
            if UPGRADE in faults:  # The old release lacks what the other workloads use.
                start(["steady"], addresses)
                trial.do(UPGRADE, partial(FAULTS[UPGRADE].inject, operator))
                workloads.remove("steady")
            start(workloads, addresses)
            for name in _schedule(plan, trial, operator, Random(f"order/{seed}"), walk):
                inject = FAULTS[name].inject
                step = partial(walk.do, name, inject) if walk else partial(inject, operator)
                trial.do(name, step, FAULTS[name].promises)
            assert not (left := {*faults} - {*trial.done}), f"the cluster never had the right size for {left}"
            assert trial.done, "no fault was injected"
            _end(trial, operator)
        finally:
            cluster.nodes = operator.nodes  # Leaving the block must end every node, and show every log.
    trial.remarks += [walk.report()] if walk else []
    return trial


def _end(trial: Trial, operator: Operator) -> None:
    trial.end()
    assert trial.load.checker.grants, "no workload took a lock"
    check_quotas(operator)


def _schedule(plan: Plan, trial: Trial, operator: Operator, rng: Random, walk: Walk | None) -> Iterator[str]:
    """Yields rounds of all faults in random order, until there were enough rounds and the time is up.

    A fault that does not suit the size of the cluster waits until it does, or else is left out of its round. After
    the rounds that the plan asks for, a walk chooses the faults itself.
    """
    rounds = 0
    while rounds < plan.rounds or trial.took_s < 60 * plan.minutes:
        rounds += 1
        pending = rng.sample(plan.fault_names, len(plan.fault_names))
        if not any(FAULTS[name].is_possible(operator) for name in pending):
            return
        while possible := [name for name in pending if FAULTS[name].is_possible(operator)]:
            if rounds > plan.rounds and trial.took_s >= 60 * plan.minutes:
                return
            if walk and rounds > plan.rounds:
                yield walk.choose(possible)
                continue
            pending.remove(possible[0])
            yield possible[0]
