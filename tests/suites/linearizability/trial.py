"""Records the history of a real cluster under faults from the fault runner, and checks it."""

import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

from tests.suites.faults.control import Operator
from tests.suites.faults.kinds.catalog import FAULTS
from tests.suites.faults.network import Network
from tests.suites.linearizability.checker import check
from tests.suites.linearizability.counts import count, missing
from tests.suites.linearizability.endings import let_last_leases_expire, read_from_replaced_leader
from tests.suites.linearizability.workload import TTL_S, Workload, running_workload
from tests.support.eventually import eventually, sleep_in_real_time

FIRST_FAULTS = ("kill-leader", "pause-leader", "isolate-leader")
"""Even the shortest run has these faults."""
ALL_FAULTS = (*FIRST_FAULTS, "kill", "kill-all", "stop-leader", "pause", "isolate", "one-way-loss", "partial-partition")

COMPACT_ENTRIES = 100
"""The log is so short that a node often has to catch up from a snapshot."""


class WorkloadOperator(Operator):
    """An operator whose faults wait for this suite's clients. No partition separates those clients from a node."""

    workload: Workload

    def wait_for_clients(self, at_least_s: float = 0.0) -> None:
        sleep_in_real_time(at_least_s)
        self.workload.wait_for(self.workload.writers)


def run_trial(network: Network, folder: Path, seed: int, seconds: float) -> str:
    """Checks a new cluster for at least this long, and returns a summary. It raises AssertionError if that fails."""
    operator = WorkloadOperator(folder, network, Random(seed), tls=False, ttl=TTL_S)
    operator.cluster.settings["compact_entries"] = COMPACT_ENTRIES
    faults: list[tuple[float, str]] = []
    with operator.cluster as cluster:
        operator.begin(len(network.nodes))
        with running_workload(cluster, seed) as workload:
            operator.workload = workload
            # Faults make leases late, which could hide an early one. So the first lease expires before any fault.
            with suppress(AssertionError):  # This is reported below, unless the checker finds the cause.
                eventually(lambda: not missing(workload.history()), every_s=0.2)
            for name in _schedule(Random(f"order/{seed}"), until=workload.began + seconds):
                faults.append((time.monotonic() - workload.began, name))
                FAULTS[name].inject(operator)
                cluster.wait_until_healthy()
                workload.wait_for(workload.clients)
            workload.finish()
            left = let_last_leases_expire(cluster, workload)
            read_from_replaced_leader(operator, workload)
    history = workload.history()
    (folder / "history.txt").write_text("".join(f"{call}\n" for call in history))
    (folder / "faults.txt").write_text("".join(f"{began:8.3f}  {name}\n" for began, name in faults))
    check(history)
    assert not left, f"these holds have not expired under a new leader: {', '.join(map(str, left))}"
    assert not missing(history), f"the run proves nothing, because it had no {' and no '.join(missing(history))}"
    for id, node in cluster.nodes.items():
        assert "Traceback" not in node.log.read_text(), f"node {id} logged a traceback"
    counts = ", ".join(f"{number} {kind}" for kind, number in count(history).items())
    took_s = history[-1].answered
    return f"{len(history)} calls through {len(faults)} faults in {took_s:.0f} s are linearizable\n  {counts}"


def _schedule(rng: Random, until: float) -> Iterator[str]:
    """Yields the first faults, and then rounds of all faults in random order until the time is up."""
    yield from rng.sample(FIRST_FAULTS, len(FIRST_FAULTS))
    while True:
        for name in rng.sample(ALL_FAULTS, len(ALL_FAULTS)):
            if time.monotonic() >= until:
                return
            yield name
