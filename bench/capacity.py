"""Measures how lockd serves thousands of idle clients.

Each client has its own connection and renews one lock. Three nodes and all clients run on this machine, on loopback.

idle      the CPU time of lockd and etcd, which run side by side with the same number of clients (130 s)
failover  the locks that are kept when the leader is killed, and when the next leader is frozen (130 s)
frozen    the locks that are kept when three leaders freeze in a row, and the CPU time that this takes (190 s)
waiting   the CPU time of waiting clients beside idle ones, and the places that they keep when a node freezes (75 s)
breaks    how long `lockd break` takes to stop a job beside idle clients, also after failovers (100 s)
single    the throughput of single gRPC calls, beside etcd (30 s)

One more part runs only if you name it:

endurance  the memory, descriptors and disk use of nodes with mixed traffic and short connections (40 minutes)
"""

import argparse
import contextlib
import json
import math
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import psutil
import uvloop

from bench import harness
from bench.endurance import endurance
from bench.etcd import Etcd
from bench.farm import AWAITED, Farm, Plan, cpu_limit, etcd_holder, lockd_holder, lockd_waiter, running_farm
from bench.figures import rounded_range, table, with_range
from bench.loops import in_rounds, own_names
from bench.services import EtcdService, LockdSingleCalls
from lockd.machine.constants import NODE_LEASE_MS
from tests.support.cluster import Cluster, Node, running
from tests.support.eventually import eventually

STARTS_PER_S = 100
"""At most this many clients start per second."""
FROZEN_LEADERS = 3
FROZEN_PROCESSES = 8
"""In the part `frozen`, the clients are spread over this many processes by default."""
TASKS = (1, 16, 64)
LOCKD = str(Path(sys.executable).with_name("lockd"))

Options = argparse.Namespace


def start_s(clients: int, ttl_s: int) -> float:
    """Returns the time over which clients start. It is a multiple of the renewal interval, so the load is even."""
    interval_s = ttl_s / 3
    return interval_s * math.ceil(clients / STARTS_PER_S / interval_s)


def cpu_shares(pids: Mapping[str, Sequence[int]], seconds: float) -> dict[str, list[float]]:
    """Waits for `seconds`, and returns the fraction of a core that each process of each group used meanwhile."""

    def used() -> dict[int, float]:
        return {pid: sum(psutil.Process(pid).cpu_times()[:2]) for group in pids.values() for pid in group}

    began, before = time.monotonic(), used()
    time.sleep(seconds)
    after, elapsed = used(), time.monotonic() - began
    return {name: [(after[pid] - before[pid]) / elapsed for pid in group] for name, group in pids.items()}


def percent(share: float) -> str:
    return f"{100 * share:.1f} %"


def connection_count(node: Node) -> int:
    """Returns the number of connections to a node's client port."""
    return sum(each.laddr.port == node.port and bool(each.raddr) for each in psutil.Process(node.pid).net_connections())


def connections(cluster: Cluster) -> str:
    """Formats the number of connections to the client port of each running node."""
    running_nodes = [node for node in cluster.nodes.values() if node.is_running and not node.paused]
    return ", ".join(str(connection_count(node)) for node in running_nodes)


def memory(pids: Sequence[int]) -> int:
    return sum(psutil.Process(pid).memory_info().rss for pid in pids)


def progress(cluster: Cluster) -> tuple[int, int, int]:
    """Returns the term, the commit index and the number of held locks, according to the leader."""
    status = cluster.status(cluster.wait_for_leader())
    assert status is not None
    return status.term, status.commit_index, status.held_locks


def idle(folder: Path, options: Options) -> str:
    """Measures both services during the same intervals, so that any other load affects them equally.

    One etcd cluster has its clients at the leader, and another has them on all nodes. Each row shows the better one.
    """
    clients, ttl_s = options.clients or 2000, options.ttl
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "lockd"))
        spread = stack.enter_context(Etcd(folder / "etcd-spread"))
        at_leader = stack.enter_context(Etcd(folder / "etcd-at-leader"))
        etcd_pids = {
            "spread": [process.pid for process in spread.processes.values()],
            "at leader": [process.pid for process in at_leader.processes.values()],
        }
        pids = {"lockd": [node.pid for node in cluster.nodes.values()], **etcd_pids}
        empty = cpu_shares(pids, ttl_s / 10)
        empty_bytes = {name: memory(group) for name, group in pids.items()}
        first_term, _, _ = progress(cluster)
        holders = {  # lockd's clients go first, because they need the most CPU time to start.
            "lockd": (lockd_holder, cluster.endpoints()),
            "spread": (etcd_holder, spread.endpoints()),
            "at leader": (etcd_holder, at_leader.endpoints(at_leader.leader())),
        }
        farms = {
            name: stack.enter_context(running_farm(Plan(holder, endpoints, clients, ttl_s, start_s(clients, ttl_s))))
            for name, (holder, endpoints) in holders.items()
        }
        time.sleep(2 * ttl_s / 3)  # Within two renewals, lockd's clients have settled on their nodes.
        _, first_index, _ = progress(cluster)
        rounds = [cpu_shares(pids, ttl_s / 3) for _ in range(options.rounds)]
        term, index, _ = progress(cluster)
        lost = {name: farm.conditions()["lost"] for name, farm in farms.items()}
        kept = [str(clients - count) for count in (lost["lockd"], min(lost[name] for name in etcd_pids))]
        kib = {name: (memory(group) - empty_bytes[name]) / clients / 1024 for name, group in pids.items()}
        per_client = [f"{size:.0f} KiB" for size in (kib["lockd"], min(kib[name] for name in etcd_pids))]

        def row(
            title: str, windows: Sequence[Mapping[str, list[float]]], total: Callable[[list[float]], float]
        ) -> list[str]:
            totals = {name: [total(window[name]) for window in windows] for name in pids}
            ours = totals["lockd"]
            theirs = min((totals[name] for name in etcd_pids), key=statistics.median)
            ratios = [mine / other for mine, other in zip(ours, theirs, strict=True) if other]
            ratio = with_range(ratios, digits=2) if ratios else ""
            return [title, percent(statistics.median(ours)), percent(statistics.median(theirs)), ratio]

        return table(
            [f"{clients:,} idle clients, TTL {ttl_s} s", "lockd", "etcd", "ratio"],
            [
                row("CPU of all three nodes, in cores", rounds, sum),
                row("CPU of the busiest node", rounds, max),
                row("CPU of all three nodes without clients", [empty], sum),
                ["locks kept", *kept, ""],
                ["memory per client, on all nodes together", *per_client, ""],
                ["connections, by node", connections(cluster), "", ""],
                ["log entries per second", f"{(index - first_index) / (options.rounds * ttl_s / 3):.1f}", "", ""],
                ["elections", str(term - first_term), "", ""],
            ],
        )


@contextlib.contextmanager
def killed(cluster: Cluster, id: int) -> Iterator[None]:
    """Kills a node, and restarts it at the end of the block."""
    cluster.kill(id)
    yield
    cluster.start(id)


def observed(cluster: Cluster, farm: Farm, seconds: float) -> list[str]:
    """Waits for `seconds`, and returns a table column that describes the clients and nodes."""
    nodes = [node.pid for node in cluster.nodes.values() if node.is_running and not node.paused]
    shares = cpu_shares({"nodes": nodes, "clients": farm.pids}, seconds)
    conditions = farm.conditions()
    term, _, held = progress(cluster)
    return [
        str(conditions["held"] + conditions["suspended"]),
        str(held),
        str(conditions["suspended"]),
        percent(sum(shares["nodes"])),
        percent(max(shares["nodes"])),
        percent(sum(shares["clients"])),
        connections(cluster),
        str(term),
    ]


def failover(folder: Path, options: Options) -> str:
    """Keeps each leader away for more than a TTL, so that every lock which was not renewed without it has expired."""
    clients, ttl_s = options.clients or 4000, options.ttl
    with (
        running(folder / "lockd") as cluster,
        running_farm(Plan(lockd_holder, cluster.endpoints(), clients, ttl_s, start_s(clients, ttl_s))) as farm,
        contextlib.ExitStack() as stack,
    ):
        time.sleep(ttl_s / 3)  # The last clients move to their nodes.
        columns = [observed(cluster, farm, ttl_s / 3)]
        if options.client_cores:
            stack.enter_context(cpu_limit(farm.pids, options.client_cores))
        with killed(cluster, cluster.wait_for_leader()):
            columns.append(observed(cluster, farm, ttl_s + 2))
        with cluster.paused(cluster.wait_until_healthy()):
            columns.append(observed(cluster, farm, ttl_s + 2))
    titles = [
        "locks held, according to the clients",
        "locks held, according to the cluster",
        "of these, SUSPENDED at some time so far",
        "CPU of the nodes, in cores",
        "CPU of the busiest node",
        "CPU of the clients",
        "connections, by node",
        "Raft term",
    ]
    head = [f"{clients:,} clients, TTL {ttl_s} s", "at first", "leader killed", "next leader frozen"]
    return table(head, zip(titles, *columns, strict=True))


def frozen(folder: Path, options: Options) -> str:
    """Freezes each new leader as soon as the previous one has rejoined, and counts the locks again a TTL later.

    A reconnect's CPU time is what a side used beyond its idle rate, divided by the clients of the frozen node.
    """
    clients, ttl_s = options.clients or 2000, options.ttl
    processes = options.processes or FROZEN_PROCESSES
    freeze_s = options.freeze or ttl_s + 2
    with (
        running(folder / "lockd") as cluster,
        running_farm(
            Plan(lockd_holder, cluster.endpoints(), clients, ttl_s, start_s(clients, ttl_s), processes)
        ) as farm,
        contextlib.ExitStack() as stack,
    ):
        pids = {"clients": farm.pids, "nodes": [node.pid for node in cluster.nodes.values()]}
        time.sleep(ttl_s / 3)  # The last clients move to their nodes.
        idle_shares = cpu_shares(pids, ttl_s / 3)

        def column(shares: Mapping[str, list[float]], displaced: int = 0) -> list[str]:
            conditions = farm.conditions()
            term, _, held = progress(cluster)
            extra_s = [(sum(shares[side]) - sum(idle_shares[side])) * freeze_s for side in pids]
            return [
                str(conditions["held"] + conditions["suspended"]),
                str(held),
                str(conditions["suspended"]),
                str(displaced),
                *(percent(total(shares[side])) for side in pids for total in (sum, max)),
                *(f"{1000 * seconds / displaced:.1f} ms" if displaced else "" for seconds in extra_s),
                str(term),
            ]

        columns = [column(idle_shares)]
        if options.client_cores:
            stack.enter_context(cpu_limit(farm.pids, options.client_cores))
        for _ in range(FROZEN_LEADERS):
            leader = cluster.wait_until_healthy()
            displaced = connection_count(cluster.nodes[leader])
            with cluster.paused(leader):
                columns.append(column(cpu_shares(pids, freeze_s), displaced))
        columns.append(column(cpu_shares(pids, ttl_s + 2)))
    titles = [
        "locks held, according to the clients",
        "locks held, according to the cluster",
        "of these, SUSPENDED at some time so far",
        "clients of the frozen node",
        "CPU of the clients, in cores",
        "CPU of the busiest process of clients",
        "CPU of the nodes, in cores",
        "CPU of the busiest node",
        "clients' CPU time per reconnect",
        "nodes' CPU time per reconnect",
        "Raft term",
    ]
    head = [
        f"{clients:,} clients in {processes} processes, TTL {ttl_s} s, frozen for {freeze_s:g} s",
        "at first",
        *(f"leader {number}" for number in range(1, FROZEN_LEADERS + 1)),
        "a TTL later",
    ]
    return table(head, zip(titles, *columns, strict=True))


def waiting(folder: Path, options: Options) -> str:
    """Runs a cluster with waiting clients beside one with idle clients, and then freezes a node of the first."""
    clients, ttl_s = options.clients or 1000, options.ttl
    with contextlib.ExitStack() as stack:
        kinds = {"waiting": lockd_waiter, "idle": lockd_holder}
        clusters = {kind: stack.enter_context(running(folder / kind)) for kind in kinds}
        pids: dict[str, Sequence[int]] = {kind: [node.pid for node in clusters[kind].nodes.values()] for kind in kinds}
        observer = clusters["waiting"].client(2, 3)
        observer.try_lock(AWAITED, ttl=0)
        for kind, start in kinds.items():
            plan = Plan(start, clusters[kind].endpoints(), clients, ttl_s, start_s(clients, ttl_s))
            pids[f"{kind} clients"] = stack.enter_context(running_farm(plan)).pids
        time.sleep(ttl_s / 3)
        rounds = [cpu_shares(pids, ttl_s / 3) for _ in range(options.rounds)]

        def row(title: str, suffix: str, total: Callable[[list[float]], float]) -> list[str]:
            waits, idles = ([total(window[kind + suffix]) for window in rounds] for kind in kinds)
            ratios = [one / other for one, other in zip(waits, idles, strict=True) if other]
            ratio = f"{min(ratios):.2f} to {max(ratios):.2f}" if ratios else ""
            return [title, percent(statistics.median(waits)), percent(statistics.median(idles)), ratio]

        def places() -> set[int]:
            return {waiter.arrival for waiter in observer.get(AWAITED, limit=1000).waiters}

        rows = [
            row("CPU of all three nodes, in cores", "", sum),
            row("CPU of the busiest node", "", max),
            row("CPU of the clients", " clients", sum),
            ["connections, by node", *map(connections, clusters.values()), ""],
        ]
        before = places()
        with clusters["waiting"].paused(1):
            time.sleep(1.3 * NODE_LEASE_MS / 1000)
            rows.append(["places kept when a node freezes", f"{len(before & places())} of {len(before)}", "", ""])
        return table([f"{clients:,} clients, TTL {ttl_s} s", *kinds, "ratio"], rows)


type Fault = Callable[[int], contextlib.AbstractContextManager[object]]


def timed_break(cluster: Cluster, fault: Fault) -> tuple[float, bool]:
    """Breaks the lock of a job with a TTL of ten minutes, as soon as there is a leader again after a fault of its node.

    It returns the time that `lockd break` took, and whether the job confirmed and was gone when the next one started.
    """
    leader = cluster.wait_until_healthy()
    others = cluster.others(leader)

    def start(nodes: list[int], *arguments: str) -> subprocess.Popen[str]:
        environment = {**os.environ, "LOCKD_ENDPOINTS": ",".join(cluster.endpoints(*nodes))}
        command = [LOCKD, *arguments]
        return subprocess.Popen(command, env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    with start(
        [leader, *others], "run", "job", "--ttl", "10m", "--", "sh", "-c", "echo $LOCKD_FENCE $$; exec sleep 600"
    ) as job:
        assert job.stdout is not None
        token, pid = job.stdout.readline().split()
        with (
            start(others, "run", "job", "--", "sh", "-c", f"! kill -0 {pid}") as successor,
            cluster.client(*others) as client,
        ):
            eventually(lambda: client.get("job").waiters)
            with fault(leader):
                eventually(lambda: client.is_locked("job"))
                began = time.monotonic()
                answer = start(
                    others, "break", "job", "--token", token, "--reason", "bench", "-y", "-o", "json"
                ).communicate()[0]
                return time.monotonic() - began, json.loads(answer)["confirmed"] and successor.wait() == 0


def breaks(folder: Path, options: Options) -> str:
    clients, ttl_s = options.clients or 2000, options.ttl
    with (
        running(folder / "lockd") as cluster,
        running_farm(Plan(lockd_holder, cluster.endpoints(), clients, ttl_s, start_s(clients, ttl_s))) as farm,
    ):
        faults: dict[str, Fault] = {
            "healthy": contextlib.nullcontext,
            "killed": lambda id: killed(cluster, id),
            "frozen": cluster.paused,
        }
        rows = []
        for title, fault in faults.items():
            time.sleep(ttl_s / 3)
            seconds, stopped = zip(*(timed_break(cluster, fault) for _ in range(options.rounds)), strict=True)
            kept = clients - farm.conditions()["lost"]
            rows.append([title, with_range(seconds, 2), f"{sum(stopped)} of {options.rounds}", str(kept)])
    return table(
        ["the job's node, the leader, is", "seconds", "stopped first", f"of {clients:,} idle locks, kept"], rows
    )


def single(folder: Path, options: Options) -> str:
    tasks = [count for count in TASKS if count <= (options.clients or count)]
    with running(folder / "lockd") as cluster, Etcd(folder / "etcd") as etcd:
        services = [LockdSingleCalls(cluster), EtcdService(etcd)]
        rows = uvloop.run(in_rounds(services, tasks, options.rounds, 1.0, own_names))
    lines = [[each.title, *(rounded_range(rows[each.title, count].rates) for count in tasks)] for each in services]
    ratios = (rows[LockdSingleCalls.title, count].ratios_to(rows[EtcdService.title, count]) for count in tasks)
    return table(["tasks", *map(str, tasks)], [*lines, ["ratio", *map(rounded_range, ratios)]])


PARTS = {"idle": idle, "failover": failover, "frozen": frozen, "waiting": waiting, "breaks": breaks, "single": single}
ALL_PARTS = {**PARTS, "endurance": endurance}


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument(
        "--part", choices=ALL_PARTS, action="append", help="may be given more than once; default: all but endurance"
    )
    parser.add_argument(
        "--clients", type=harness.count, help="default: 4000 for failover, 1000 for waiting, otherwise 2000"
    )
    parser.add_argument(
        "--processes", type=harness.count, help=f"for the clients of frozen; default: {FROZEN_PROCESSES}"
    )
    parser.add_argument(
        "--freeze", type=harness.seconds, help="for how many seconds frozen stops a leader; default: TTL + 2"
    )
    parser.add_argument("--client-cores", type=float, help="limit the CPU of all clients during the failovers")
    parser.add_argument("--ttl", type=harness.count, default=30, help="in seconds; default: 30")
    parser.add_argument("--rounds", type=harness.count, default=3, help="default: 3")
    parser.add_argument("--minutes", type=harness.seconds, default=40, help="the length of endurance; default: 40")
    options = parser.parse_args()
    if options.ttl < 2:
        parser.error("--ttl must be at least 2")
    parts = options.part or list(PARTS)
    if set(parts) & {"idle", "single"}:
        harness.require("etcd")
    for part in parts:
        print(f"{part}:")
        with harness.workspace(options.folder) as folder:
            print(ALL_PARTS[part](folder, options), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
