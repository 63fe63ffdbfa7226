"""Records the history of a real cluster under faults, and checks it."""

import textwrap
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from random import Random

from tests.suites.faults.control import Operator
from tests.suites.faults.kinds.catalog import FAULTS
from tests.suites.faults.network import Network
from tests.suites.linearizability.beliefs import check_beliefs, check_order
from tests.suites.linearizability.checker import check
from tests.suites.linearizability.counts import ACROSS_ELECTIONS, count_beliefs, count_calls, missing
from tests.suites.linearizability.endings import call_replaced_leader, let_last_leases_expire
from tests.suites.linearizability.health import Health, check_health
from tests.suites.linearizability.slowness import SLOW_FAULTS
from tests.suites.linearizability.turns import OBJECTS, TTL_S
from tests.suites.linearizability.workload import Workload, running_workload
from tests.support.cluster import Cluster
from tests.support.eventually import eventually, sleep_in_real_time

FIRST_FAULTS = ("kill-leader", "pause-leader", "isolate-leader")
"""Even the shortest run has these faults."""
OTHER_FAULTS = ("kill", "kill-all", "stop-leader", "pause", "isolate", "one-way-loss", "partial-partition")
ALL_FAULTS = (*FIRST_FAULTS, *OTHER_FAULTS, *SLOW_FAULTS)

COMPACT_ENTRIES = 100
"""The log is so short that a node often has to catch up from a snapshot."""

FULL_RUN_S = 60.0
THROUGH_OUTAGES = Health.SHORT_OUTAGE.value
"""In a run shorter than FULL_RUN_S, any healthy holder will do, because one stall can leave out all of this kind."""


class WorkloadOperator(Operator):
    """An operator whose faults wait for this suite's clients. No partition separates those clients from a node."""

    workload: Workload
    node_wrapper: Sequence[str] = ()

    def wait_for_clients(self, at_least_s: float = 0.0) -> None:
        sleep_in_real_time(at_least_s)
        self.workload.wait_for(self.workload.writers)

    def _wrapper(self, id: int) -> list[str]:
        return [*super()._wrapper(id), *self.node_wrapper]


def run_trial(network: Network, folder: Path, seed: int, seconds: float, node_wrapper: Sequence[str] = ()) -> str:
    """Checks a new cluster for at least this long, and returns a summary. It raises AssertionError if that fails."""
    operator = WorkloadOperator(folder, network, Random(seed), tls=False, ttl=TTL_S)
    operator.node_wrapper = node_wrapper
    operator.cluster.settings["compact_entries"] = COMPACT_ENTRIES
    faults = 0
    with operator.cluster as cluster:
        operator.begin(len(network.nodes))
        with running_workload(cluster, network, seed) as workload:
            operator.workload = workload
            _wait_for_every_kind(workload)
            for name in _schedule(Random(f"order/{seed}"), workload.began, seconds):
                faults += 1
                with (folder / "faults.txt").open("a") as log:  # A fault that never ends is listed too.
                    log.write(f"{time.monotonic() - workload.began:8.3f}  {name}: ")
                    log.write(f"{_inject(name, operator)}\n")
                cluster.wait_until_healthy()
                workload.wait_for_every_node()
            workload.finish()
            left = let_last_leases_expire(cluster, workload)
            call_replaced_leader(operator, workload)
    took_s = time.monotonic() - workload.began
    widest = _check(workload, folder)
    checked_s = time.monotonic() - workload.began - took_s
    assert not left, f"these holds have not expired under a new leader: {', '.join(map(str, left))}"
    counts = _count(workload, _elections(cluster, workload.began))
    lacking = missing(counts, but=[THROUGH_OUTAGES] if seconds < FULL_RUN_S else ())
    assert not lacking, f"the run proves nothing, because it had no {' and no '.join(lacking)}"
    for id, node in cluster.nodes.items():
        assert "Traceback" not in node.log.read_text(), f"node {id} logged a traceback"
    calls = sum(map(len, workload.histories().values()))
    summary = f"{calls} calls through {faults} faults in {took_s:.0f} s pass"
    effort = f"checked in {checked_s:.1f} s with up to {widest} states"
    details = textwrap.fill(", ".join(f"{number} {kind}" for kind, number in counts.items()), width=110)
    return f"{summary}, {effort}\n{textwrap.indent(details, '  ')}"


def _inject(name: str, operator: WorkloadOperator) -> str:
    """Injects a fault and repairs it. Returns a description of what it affected."""
    return SLOW_FAULTS[name](operator, operator.workload) if name in SLOW_FAULTS else FAULTS[name].inject(operator)


def _wait_for_every_kind(workload: Workload) -> None:
    """Lets the clients run without faults until each kind of event that needs none has occurred.

    So a slow machine makes a run longer, but not incomplete. Besides, faults make leases late, which could hide one
    that ends early.
    """

    def is_complete() -> bool:
        workload.raise_errors()
        return not missing(_count(workload), but=(ACROSS_ELECTIONS, THROUGH_OUTAGES))

    with suppress(AssertionError):  # This is reported at the end, unless a check finds the cause.
        eventually(is_complete, every_s=0.5)


def _schedule(rng: Random, began: float, seconds: float) -> Iterator[str]:
    """Yields the first faults, the slow ones in a full run, and then rounds of all faults until the time is up."""
    yield from rng.sample(FIRST_FAULTS, len(FIRST_FAULTS))
    if seconds >= FULL_RUN_S:
        yield from rng.sample([*SLOW_FAULTS], len(SLOW_FAULTS))
    while True:
        for name in rng.sample(ALL_FAULTS, len(ALL_FAULTS)):
            if time.monotonic() >= began + seconds:
                return
            yield name


def _check(workload: Workload, folder: Path) -> int:
    """Writes the records to the folder, checks them, and returns the size of the checker's largest search."""
    histories = workload.histories()
    beliefs = workload.beliefs()
    for group, history in histories.items():
        (folder / f"history-{group.strip('/')}.txt").write_text("".join(f"{call}\n" for call in history))
    (folder / "beliefs.txt").write_text("".join(f"{belief}\n" for belief in beliefs))
    reads = histories.pop(OBJECTS)
    widest = max(map(check, histories.values()))
    check_beliefs(beliefs, reads)
    check_order(reads)
    check_health(beliefs, workload.conditions())
    return widest


def _count(workload: Workload, elections: Sequence[float] = ()) -> dict[str, int]:
    histories = workload.histories()
    of_objects = count_beliefs(workload.beliefs(), histories.pop(OBJECTS), workload.conditions())
    return count_calls([call for history in histories.values() for call in history], elections) | of_objects


def _elections(cluster: Cluster, began: float) -> list[float]:
    """Returns the times at which a node became the leader, in seconds since the run began."""
    unix_began = time.time() - (time.monotonic() - began)
    lines = [line for node in cluster.nodes.values() for line in node.log_events("leading")]
    return [datetime.fromisoformat(line["timestamp"]).timestamp() - unix_began for line in lines]
