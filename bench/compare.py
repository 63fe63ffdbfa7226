"""Compares lockd with etcd, ZooKeeper and Redis, and writes the main tables into docs/performance.md.

It starts three nodes each of lockd, etcd and ZooKeeper, and one Redis server, on loopback. All of them sync to disk
before they respond. Clients lock and unlock as fast as they can. The services are measured in alternating rounds, so
background load affects them equally: ratios are comparable between runs, but rates are not.

processes  blocking clients with their defaults, a process each, also of ZooKeeper; about 12 minutes
tasks      64 asyncio tasks in one process, and their CPU time; about 3 minutes
kills      failover, also of ZooKeeper; about 2 minutes
million    1,000,000 locks; 12 minutes, and only on request

With --checkout, another checkout's nodes and client take part in the rounds of the first two parts. The ratios to it
are printed, and not written into the pages.
"""

import statistics
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import Path

import uvloop

from bench import harness, many_locks, zookeeper
from bench.checkouts import Counterpart, serving
from bench.etcd import Etcd
from bench.figures import caption, load, rounded_range, table, two_digits, write_block
from bench.gaps import longest_gaps
from bench.loops import Row, in_rounds, one_name, own_names
from bench.services import (
    BlockingEtcd,
    EtcdService,
    LockdRedisPort,
    Redis,
    Service,
    lockd_services,
)
from bench.workers import NameOf
from tests.suites.redis_clients.nodes import running_with_redis
from tests.support.cluster import ROOT
from tests.support.json_process import JsonProcess

MANUAL = ROOT / "docs" / "performance.md"
IN_THE_MANUAL = ("processes", "tasks", "kills")
PARTS = ("processes", "tasks", "kills", "million")
HEADLINES: dict[str, tuple[int, NameOf]] = {
    "one caller": (1, own_names),
    "16 processes with their own locks": (16, own_names),
    "one lock with 4 waiters": (4, one_name),
    "one lock with 64 waiters": (64, one_name),
}
"""Maps the title of each row of the main table to its number of processes and the names that they lock."""

TASKS = 64
LOCKS, SESSIONS = 1_000_000, 10_000


@dataclass(frozen=True)
class Plan:
    """The size of a run. `seconds` is the length of each measurement, and none has more than `tasks_max` callers."""

    rounds: int
    seconds: float
    kills: int
    tasks_max: int
    checkout: JsonProcess | None = None
    """The process that measures another checkout's counterparts of lockd's services."""

    async def rows(self, services: Sequence[Service], callers: int, name_of: NameOf) -> dict[str, Row]:
        """Measures the services in the same rounds, and returns the results by title."""
        callers = min(callers, self.tasks_max)
        ours = [service.title for service in services if service.title.startswith("lockd, ")]
        others = [Counterpart(self.checkout, title) for title in ours] if self.checkout else []
        found = await in_rounds([*services, *others], [callers], self.rounds, self.seconds, name_of)
        rows = {title: row for (title, _), row in found.items()}
        for other in others:
            ratios = rounded_range(rows[other.own_title].ratios_to(rows[other.title]))
            print(f"{other.own_title}, {callers} with {name_of.__name__}: {ratios} × the other checkout", flush=True)
        return rows


async def processes(lockd: Service, peers: Mapping[str, Service], plan: Plan) -> str:
    """Returns the main table, in which each caller is a process with a blocking client.

    Each row's ratio is to the peer with the highest median rate in that row.
    """
    lines = []
    for title, (callers, name_of) in HEADLINES.items():
        rows = await plan.rows([lockd, *peers.values()], callers, name_of)
        ours = rows[lockd.title]
        theirs = [rows[peer.title] for peer in peers.values()]
        fastest = max(theirs, key=lambda row: statistics.median(row.rates))
        lines.append(
            [title, *(rounded_range(row.rates) for row in (ours, *theirs)), rounded_range(ours.ratios_to(fastest))]
        )
    return table(["locks per second", "lockd", *peers, "ratio to the faster"], lines)


async def tasks(services: Sequence[Service], plan: Plan) -> str:
    """Returns a table of the throughput of asyncio tasks, with the CPU time of the servers and the client together."""
    rows = await plan.rows(services, TASKS, own_names)
    etcd = rows[EtcdService.title]
    lines = []
    for service in services:
        row = rows[service.title]
        ratio = "" if row is etcd else rounded_range(row.ratios_to(etcd))
        lines.append([service.title, rounded_range(row.rates), ratio, two_digits(1000 * row.cpu_per_pair())])
    return table([f"{TASKS} tasks", "locks per second", "ratio to etcd", "CPU ms per lock"], lines)


def million(folder: Path) -> str:
    seen = many_locks.measured(folder, LOCKS, SESSIONS, rounds=5, calls=20, ttl_s=45)
    return table([f"{LOCKS:,} locks in {SESSIONS:,} sessions", "measured"], many_locks.rows(seen, LOCKS))


def measured(folder: Path, parts: Sequence[str], plan: Plan, checkout: Path | None) -> Iterator[tuple[str, str]]:
    """Runs the benchmarks, and yields the name and the tables of each part."""
    if not {"processes", "tasks", "kills"}.isdisjoint(parts):
        with (
            running_with_redis(folder / "lockd") as cluster,
            Etcd(folder / "etcd") as etcd,
            serving(checkout, folder / "other") if checkout else nullcontext() as other,
        ):
            each, shared, blocking = lockd_services(cluster)
            beside = replace(plan, checkout=other)
            if "processes" in parts:
                with zookeeper.running_zookeeper(folder / "zookeeper") as ensemble:
                    uvloop.run(ensemble.warm_up(zookeeper.WARM_UP_PAIRS * plan.tasks_max // TASKS))
                    peers = {"etcd": BlockingEtcd(etcd), "ZooKeeper": ensemble}
                    yield "processes", uvloop.run(processes(blocking, peers, beside))
            if "tasks" in parts:
                with Redis(folder / "redis") as redis:
                    services = [shared, each, LockdRedisPort(cluster), EtcdService(etcd), redis]
                    yield "tasks", uvloop.run(tasks(services, beside))
            if "kills" in parts:
                with zookeeper.running_zookeeper(folder / "zookeeper-kills") as ensemble:
                    yield "kills", longest_gaps(cluster, etcd, ensemble, plan.kills)
    if "million" in parts:
        yield "million", million(folder / "million")


def write(page: Path, part: str, text: str) -> None:
    write_block(page, f"bench/compare.py --part {part}", text)


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=5, help="default: 5")
    parser.add_argument("--seconds", type=harness.seconds, default=5.0, help="length of each measurement; default: 5")
    parser.add_argument(
        "--kills", type=harness.count, default=5, help="times to kill and to freeze each leader; default: 5"
    )
    parser.add_argument(
        "--tasks-max", type=harness.count, default=TASKS, help="use at most this many callers, for a trial run"
    )
    parser.add_argument("--part", choices=PARTS, action="append", help="may be given more than once")
    parser.add_argument("--checkout", type=Path, help="another checkout of lockd to compare with")
    parser.add_argument("--page", type=Path, help="write all tables here, instead of the main ones in the manual")
    options = parser.parse_args()
    plan = Plan(options.rounds, options.seconds, options.kills, options.tasks_max)
    harness.require("etcd", "redis-server")
    if not zookeeper.JAR.exists():
        sys.exit("Error: ZooKeeper is not installed; Debian has it in zookeeper")
    began = time.monotonic()
    with harness.workspace(options.folder) as folder:
        parts = options.part or PARTS[:-1]
        for part, text in measured(folder, parts, plan, options.checkout):
            print(f"\n{part}, after {time.monotonic() - began:.0f} s ({load()}):\n\n{text}", flush=True)
            source = caption("compare", f"--part {part} --rounds {plan.rounds} --seconds {plan.seconds:g}", folder)
            if options.page or part in IN_THE_MANUAL:
                write(options.page or MANUAL, part, f"{text}\n\n{source}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
