"""Compares lockd with etcd and Redis, and writes the tables into docs/performance.md and bench/README.md.

It starts three lockd nodes, three etcd nodes and one Redis server on loopback. All of them sync to disk before they
respond. Tasks in this process lock and unlock as fast as they can. The services are measured in short alternating
rounds, so background load affects them equally: ratios are comparable between runs, but rates are not.

The parts are own (uncontended locks), forks (the same with and without fork support), tls (with TLS), redis (through
lockd's Redis port), one (a contended lock), blocking (the blocking client), nowait (releases that do not wait), kills
(failover), leader (a CPU profile) and million (1,000,000 locks). By default, all but the last run, in about ten
minutes.

With --checkout, another checkout's nodes and client take part in the rounds of own, tls, one and blocking. The ratios
to it are printed, and not written into the pages.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import Path

import uvloop

from bench import harness, many_locks
from bench.checkouts import Counterpart, serving, title_in_checkout
from bench.etcd import Etcd
from bench.figures import caption, load, table, with_range, write_block
from bench.gaps import longest_gaps
from bench.loops import NameOf, Rows, in_rounds, one_name, overtaken, own_names
from bench.services import (
    BlockingEtcd,
    BlockingLockd,
    EtcdService,
    Lockd,
    LockdRedisPort,
    Redis,
    Service,
    lockd_services,
)
from bench.shares import leaders_shares
from tests.suites.redis_clients.nodes import running_with_redis
from tests.support.cluster import ROOT, Cluster, running
from tests.support.json_process import JsonProcess

MANUAL = ROOT / "docs" / "performance.md"
DETAILS = ROOT / "bench" / "README.md"
IN_THE_MANUAL = ("own", "forks", "kills")
PARTS = ("own", "forks", "tls", "redis", "one", "blocking", "nowait", "kills", "leader", "million")
TASKS = (1, 16, 64, 256)
REDIS_TASKS = (1, 64, 256)
NOWAIT_TASKS = FORK_TASKS = (1, 64)
CONTENDERS = (2, 64, 256)
LOCKS, SESSIONS = 1_000_000, 10_000
SHARES_S = 4.0


@dataclass(frozen=True)
class Plan:
    """The size of a run. `seconds` is the length of each measurement, and rows with more than `tasks_max` tasks are
    skipped.
    """

    rounds: int
    seconds: float
    kills: int
    tasks_max: int
    checkout: JsonProcess | None = None
    """The process that measures another checkout's counterparts of lockd's services."""

    async def rows(self, services: Sequence[Service], tasks: Sequence[int], name_of: NameOf) -> tuple[Rows, list[int]]:
        """Measures the services, and returns the results with the numbers of tasks that were used."""
        some = [count for count in tasks if count <= self.tasks_max]
        ours = [service.title for service in services if service.title.startswith("lockd, ")]
        others = [Counterpart(self.checkout, title) for title in ours] if self.checkout else []
        rows = await in_rounds([*services, *others], some, self.rounds, self.seconds, name_of)
        if others:
            print(f"\n{against_checkout(rows, ours, some)}", flush=True)
        return rows, some


def against_checkout(rows: Rows, titles: Sequence[str], tasks: Sequence[int]) -> str:
    """Formats the ratios of these services' throughput to that of their counterparts in the other checkout."""
    lines = []
    for title in titles:
        ratios = (rows[title, count].ratios_to(rows[title_in_checkout(title), count]) for count in tasks)
        lines.append([title, *(with_range(each, digits=2) if each else "" for each in ratios)])
    return table(["× the other checkout, by tasks", *map(str, tasks)], lines)


def rates(rows: Rows, services: Sequence[Service], tasks: Sequence[int]) -> str:
    """Formats the throughput of each service as a table, with its ratio to etcd's in the row below."""
    etcd = next(service.title for service in services if isinstance(service, EtcdService | BlockingEtcd))
    lines = []
    for title in (service.title for service in services):
        lines.append([title, *(with_range(rows[title, count].rates) for count in tasks)])
        if title != etcd:
            ratios = (rows[title, count].ratios_to(rows[etcd, count]) for count in tasks)
            label = "× etcd with a client each" if "one client" in title else "× etcd"
            lines.append([label, *(with_range(each, digits=2) if each else "" for each in ratios)])
    return table(["tasks", *map(str, tasks)], lines)


def times(rows: Rows, services: Sequence[Service], tasks: Sequence[int]) -> str:
    def cells(title: str) -> Iterator[str]:
        for count in tasks:
            row = rows[title, count]
            yield f"{1000 * row.percentile(0.5):.1f} / {1000 * row.percentile(0.99):.1f}"

    return table(["tasks", *map(str, tasks)], [[service.title, *cells(service.title)] for service in services])


def cpu_times(rows: Rows, services: Sequence[Service], tasks: Sequence[int]) -> str:
    """Formats the CPU time per pair as a table: in total for each service, then by process for the first one."""
    first = services[0].title
    lines = [
        [service.title, *(f"{1e6 * rows[service.title, count].cpu_per_pair():.0f}" for count in tasks)]
        for service in services
    ]
    lines += [
        [f"{first}: {process}", *(f"{1e6 * rows[first, count].cpu_per_pair(process):.0f}" for count in tasks)]
        for process in rows[first, tasks[0]].windows[0].cpu
    ]
    return table(["tasks", *map(str, tasks)], lines)


async def own(services: Sequence[Service], plan: Plan) -> dict[str, str]:
    """Returns the tables of throughput and latency ("own") and of CPU time ("cpu"), which come from one run."""
    rows, tasks = await plan.rows(services, TASKS, own_names)
    speed = (
        f"{rates(rows, services, tasks)}\n\nLatency of a pair in ms, median / p99:\n\n{times(rows, services, tasks)}"
    )
    return {"own": speed, "cpu": cpu_times(rows, services, tasks)}


async def fork_support(cluster: Cluster, plan: Plan) -> str:
    """Returns a table of throughput with the defaults, without gRPC's fork support, and their ratio."""
    lines = []
    for is_shared in (False, True):
        both = [Lockd(cluster, is_shared=is_shared, forks=forks) for forks in (True, False)]
        rows, tasks = await plan.rows(both, FORK_TASKS, own_names)
        lines += [[each.title, *(with_range(rows[each.title, count].rates) for count in tasks)] for each in both]
        ratios = (rows[both[0].title, count].ratios_to(rows[both[1].title, count]) for count in tasks)
        lines.append(["ratio", *(with_range(each, digits=2) if each else "" for each in ratios)])
    return table(["tasks", *map(str, tasks)], lines)


async def only_rates(services: Sequence[Service], plan: Plan) -> str:
    rows, tasks = await plan.rows(services, TASKS, own_names)
    return rates(rows, services, tasks)


async def redis_port(ours: Sequence[Service], etcd: Service, redis: Service, plan: Plan) -> str:
    """Returns a table of throughput, with the ratios of each of `ours` to etcd and to Redis."""
    rows, tasks = await plan.rows([*ours, etcd, redis], REDIS_TASKS, own_names)
    lines = []
    for service in (*ours, etcd, redis):
        lines.append([service.title, *(with_range(rows[service.title, count].rates) for count in tasks)])
        for label, other in (("× etcd", etcd), ("× Redis", redis)) if service in ours else ():
            ratios = (rows[service.title, count].ratios_to(rows[other.title, count]) for count in tasks)
            lines.append([label, *(with_range(each, digits=2) if each else "" for each in ratios)])
    return table(["tasks", *map(str, tasks)], lines)


async def one(services: Sequence[Service], plan: Plan) -> str:
    rows, tasks = await plan.rows(services, CONTENDERS, one_name)
    order = [
        [title, *(str(max(overtaken(window.pairs) for window in rows[title, count].windows)) for count in tasks)]
        for title in (service.title for service in services)
    ]
    return f"""Grants per second:

{rates(rows, services, tasks)}

The most times that one request was overtaken by later ones:

{table(["tasks", *map(str, tasks)], order)}"""


async def blocking(services: Sequence[Service], plan: Plan) -> str:
    alone, one_task = await plan.rows(services, (1,), own_names)
    rows, tasks = await plan.rows(services, CONTENDERS, one_name)
    return rates(alone | rows, services, one_task + tasks)


async def not_waiting(cluster: Cluster, etcd: Etcd, plan: Plan) -> str:
    """Returns the tables of throughput with and without waiting for each release, for asyncio and for one thread."""
    tasks = [*(Lockd(cluster, is_shared=False, waits=waits, forks=False) for waits in (True, False)), EtcdService(etcd)]
    threads = [*(BlockingLockd(cluster, waits=waits) for waits in (True, False)), BlockingEtcd(etcd)]
    tables = []
    for services, counts in ((tasks, NOWAIT_TASKS), (threads, (1,))):
        rows, some = await plan.rows(services, counts, own_names)
        tables.append(rates(rows, services, some))
    return "With asyncio:\n\n{}\n\nWith one thread:\n\n{}".format(*tables)


def million(folder: Path) -> str:
    seen = many_locks.measured(folder, LOCKS, SESSIONS, rounds=5, calls=20, ttl_s=45)
    return table([f"{LOCKS:,} locks in {SESSIONS:,} sessions", "measured"], many_locks.rows(seen, LOCKS))


def measured(folder: Path, parts: Sequence[str], plan: Plan, checkout: Path | None) -> Iterator[tuple[str, str]]:
    """Runs the benchmarks, and yields the name and the tables of each part."""
    if not {"own", "forks", "one", "blocking", "nowait", "kills"}.isdisjoint(parts):
        with (
            running(folder / "lockd") as cluster,
            Etcd(folder / "etcd") as etcd,
            Redis(folder / "redis") as redis,
            serving(checkout, folder / "other") if checkout else nullcontext() as other,
        ):
            each, shared, threads = lockd_services(cluster)
            services, beside = [each, shared, EtcdService(etcd), redis], replace(plan, checkout=other)
            if "own" in parts:
                yield from uvloop.run(own(services, beside)).items()
            if "forks" in parts:
                yield "forks", uvloop.run(fork_support(cluster, plan))
            if "one" in parts:
                yield "one", uvloop.run(one(services, beside))
            if "blocking" in parts:
                yield "blocking", uvloop.run(blocking([threads, BlockingEtcd(etcd)], beside))
            if "nowait" in parts:
                yield "nowait", uvloop.run(not_waiting(cluster, etcd, plan))
            if "kills" in parts:
                yield "kills", uvloop.run(longest_gaps(cluster, etcd, plan.kills))
    if "tls" in parts:
        with (
            running(folder / "lockd-tls", tls="none") as cluster,
            Etcd(folder / "etcd-tls", is_secured=True) as etcd,
            serving(checkout, folder / "other-tls", tls="none") if checkout else nullcontext() as other,
        ):
            each, shared, _ = lockd_services(cluster)
            yield "tls", uvloop.run(only_rates([each, shared, EtcdService(etcd)], replace(plan, checkout=other)))
    if "redis" in parts:
        with (
            running_with_redis(folder / "lockd-port") as cluster,
            Etcd(folder / "etcd-port") as etcd,
            Redis(folder / "redis-port") as redis,
        ):
            ours = [LockdRedisPort(cluster, only_leader=only_leader) for only_leader in (True, False)]
            yield "redis", uvloop.run(redis_port(ours, EtcdService(etcd), redis, plan))
    if "leader" in parts:
        yield "leader", uvloop.run(leaders_shares(folder / "leader", SHARES_S))
    if "million" in parts:
        yield "million", million(folder / "million")


def write(page: Path, part: str, text: str) -> None:
    write_block(page, f"bench/compare.py --part {part}", text)


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=3, help="default: 3")
    parser.add_argument("--seconds", type=harness.seconds, default=1.0, help="length of each measurement; default: 1")
    parser.add_argument(
        "--kills", type=harness.count, default=5, help="times to kill and to freeze each leader; default: 5"
    )
    parser.add_argument(
        "--tasks-max", type=harness.count, default=max(TASKS), help="skip rows with more tasks; default: 256"
    )
    parser.add_argument("--part", choices=PARTS, action="append", help="may be given more than once")
    parser.add_argument("--checkout", type=Path, help="another checkout of lockd to compare with")
    parser.add_argument("--page", type=Path, help="write all tables here; default: the page that has each part")
    options = parser.parse_args()
    plan = Plan(options.rounds, options.seconds, options.kills, options.tasks_max)
    if plan.tasks_max < 2:
        parser.error("--tasks-max must be at least 2")
    harness.require("etcd", "redis-server")
    began = time.monotonic()
    with harness.workspace(options.folder) as folder:
        parts = options.part or PARTS[:-1]
        for part, text in measured(folder, parts, plan, options.checkout):
            print(f"\n{part}, after {time.monotonic() - began:.0f} s ({load()}):\n\n{text}", flush=True)
            option = "own" if part == "cpu" else part  # The CPU times come from the rounds of that part.
            source = caption("compare", f"--part {option} --rounds {plan.rounds} --seconds {plan.seconds:g}", folder)
            write(options.page or (MANUAL if part in IN_THE_MANUAL else DETAILS), part, f"{text}\n\n{source}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
