"""Times whole lists through Python, the command line and HTTP, and writes two tables into docs/performance.md.

Locks have a lease each, and are on three nodes whose stores are generated. With --baseline, that commit runs its own
nodes and clients in the same rounds. The ratios to it are printed, and not written into the page.

locks       100,000 locks, beside `etcdctl get --prefix` with as many leased keys
long-names  a fifth as many, with names of 200 bytes
shared      a fifth as many holds, of ten shared locks
follower    a fifth as many, through a follower
tls         a fifth as many, with TLS and an access token. It has a prefix, except for List(), which lists everything.
ten         ten locks
bystander   another caller's latency while a client lists a fifth as many in a loop
others      run records, jobs, sessions and the history on one node, with 10,000 rows, and once with 100,000
"""

import argparse
import asyncio
import compileall
import json
import os
import shlex
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import batched, chain
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import uvloop

from bench import harness
from bench.backups import CALLER, OWNER, fill, start
from bench.compare import MANUAL
from bench.etcd import Etcd, EtcdClient
from bench.figures import Series, caption, rounded_range, table, two_digits, write_block
from bench.lister import CALL_S, PAGE
from bench.many_locks import pair
from bench.pipeline import Pipeline
from bench.startup import children_cpu
from lockd.backup.rebase import seed_records
from lockd.machine.commands import CLIENT_ID
from lockd.machine.constants import DAY_MS
from lockd.machine.state import State
from lockd.machine.versions import RUNS
from lockd.persistence.memory import MemoryStore
from lockd.proto import log_pb2
from lockd.raft.codec import STATE
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.released import ROOT, as_released
from tests.support.cluster import Cluster
from tests.support.json_process import JsonProcess
from tests.support.ports import free_port

PARTS = ("locks", "long-names", "shared", "follower", "tls", "ten", "bystander", "others")
IN_THE_MANUAL = ("locks", "others")

PREFIX = "ci/"
"""The prefix of all locks, to which the test cluster's access token `ci` is restricted."""

NAMES, ETCDCTL = "client.List()", "etcdctl get --prefix"
OF_LOCKS = (NAMES, "client.list()", "lockd list", "lockd list -o json")
HISTORY = "lockd history -n 100000"
OTHERS = (
    "client.runs()",
    "lockd runs list",
    "lockd runs list -o json",
    "GET /v1/runs",
    "client.periodic_jobs()",
    "lockd runs jobs",
    "lockd runs jobs -o json",
    "GET /v1/periodic-jobs",
    "GET /v1/sessions",
    "client.history()",
    HISTORY,
    f"{HISTORY} -o json",
    "GET /v1/history",
)

SHORT_CALLS, SHORT_COMMANDS = 300, 5
"""A short list is fetched this many times in each round, from Python and from the command line."""


class Cost(NamedTuple):
    """The elapsed seconds of one list, and the CPU seconds of its caller and of all servers."""

    seconds: float
    caller_s: float
    servers_s: float


type Measure = Callable[[], Cost]


@dataclass(frozen=True)
class Shape:
    """The holds of a cluster. They are spread evenly over `names` locks."""

    holds: int
    names: int
    name_bytes: int = 0

    def name(self, number: int) -> str:
        return f"{PREFIX}{number % self.names:06}".ljust(self.name_bytes, "x")

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the records of a restored node that has these holds."""
        state = State()
        state.set_scalars(version=RUNS, cluster_id=1, last_token=self.holds, last_lease=self.holds)
        return chain(seed_records(state, MemoryStore(), index=2, quiet_ms=0), self._holds())

    def _holds(self) -> Iterator[tuple[bytes, bytes]]:
        lease = log_pb2.Lease(deadline_ms=DAY_MS, ttl_ms=DAY_MS, caller=CALLER)
        hold = log_pb2.Hold(owner=OWNER, count=1, acquired_ms=1, key={"caller": CALLER})
        want = hold.wants.add(mode=log_pb2.SHARED if self.names < self.holds else log_pb2.EXCLUSIVE)
        for token in range(1, self.holds + 1):
            number = token.to_bytes(8, "big")
            hold.token = hold.lease = lease.id = token
            hold.key.id = CLIENT_ID + bytes(16) + number
            want.name = self.name(token)
            yield STATE + b"l" + number, lease.SerializeToString()
            yield STATE + b"h" + number, hold.SerializeToString()


def cpu_of(pids: Sequence[int]) -> float:
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


def timed(command: Sequence[str], environment: Mapping[str, str], repeats: int) -> tuple[bytes, float, float]:
    """Returns the output of a command, with the elapsed time and the CPU time of all repeats."""
    began, cpu = time.perf_counter(), children_cpu()
    for _ in range(repeats):
        done = subprocess.run(command, env=environment, cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True)
        assert done.returncode == 0, done.stderr.decode()
    return done.stdout, time.perf_counter() - began, children_cpu() - cpu


class Side:
    """One commit's running cluster, with its clients, which all use one node."""

    def __init__(self, stack: ExitStack, cluster: Cluster, code: Path, node: int, http_address: str) -> None:
        self.cluster, self._code = cluster, code
        (whole,) = cluster.client_environments(1, cluster.endpoints(node))
        self._environment = dict(whole)
        if "tls" in cluster.settings:
            self._environment["LOCKD_TOKEN_FILE"] = str(cluster.secured.credentials("ci")["token_file"])
        command = [sys.executable, "-m", "bench.lister", PREFIX, http_address]
        self._of_names, self._of_rows = (
            stack.enter_context(JsonProcess(command, environment=each | {"PYTHONPATH": str(code / "pyclient")}))
            for each in (whole, self._environment)
        )
        for way in OF_LOCKS[:2]:  # The clients connect before anything is measured.
            self.lister(way).call("connect")

    def lister(self, way: str) -> JsonProcess:
        return self._of_names if way == NAMES else self._of_rows

    def measure(self, way: str, expected: int, *, is_short: bool = False) -> Cost:
        """Fetches a list, and checks that it has the expected number of rows."""
        pids = [node.pid for node in self.cluster.nodes.values()]
        before = cpu_of(pids)
        if way.startswith("lockd "):
            repeats = SHORT_COMMANDS if is_short else 1
            command = [*as_released(self._code), sys.executable, "-m", *shlex.split(way)]
            output, seconds, cpu = timed(command, self._environment, repeats)
            rows = len(next(iter(json.loads(output).values()))) if "json" in way else output.count(b"\n") - 1
        else:
            repeats = SHORT_CALLS if is_short else 1
            rows, seconds, cpu = self.lister(way).call("measure", way=way, repeats=repeats)
        assert rows == expected, f"{way} returned {rows} rows instead of {expected}"
        return Cost(seconds / repeats, cpu / repeats, (cpu_of(pids) - before) / repeats)


@contextmanager
def sides_of(
    folder: Path, codes: Sequence[Path], shape: Shape | None, *, at_follower: bool = False, **options: Any
) -> Iterator[list[Side]]:
    """Starts a cluster and clients for the code in each folder. Without a shape, the clusters are empty."""
    with ExitStack() as stack:
        clusters = [
            stack.enter_context(
                Cluster(folder / str(number), under=dict.fromkeys((1, 2, 3), as_released(code)).__getitem__, **options)
            )
            for number, code in enumerate(codes)
        ]
        if shape:
            asyncio.run(fill(clusters, shape.records()))
        sides = []
        for cluster, code in zip(clusters, codes, strict=True):
            addresses = {id: f"127.0.0.1:{free_port()}" for id in cluster.nodes}
            for id, node in cluster.nodes.items():
                node.options += ["--http", addresses[id]]
            start(cluster)
            leader = cluster.wait_for_leader()
            chosen = cluster.others(leader)[0] if at_follower else leader
            sides.append(Side(stack, cluster, code, chosen, addresses[chosen]))
        yield sides


def in_rounds(ways: Mapping[str, Sequence[Measure]], rounds: int) -> dict[str, list[list[Cost]]]:
    """Returns the costs of each way of listing, by side and round. The sides take turns in going first."""
    costs = {way: [list[Cost]() for _ in measures] for way, measures in ways.items()}
    for number in range(rounds):
        for way, measures in ways.items():
            turns = list(zip(measures, costs[way], strict=True))
            for measure, found in reversed(turns) if number % 2 else turns:
                found.append(measure())
    return costs


def ratios(these: Sequence[Cost], those: Sequence[Cost]) -> str:
    return rounded_range([this.seconds / that.seconds for this, that in zip(these, those, strict=True)])


def print_costs(title: str, costs: Mapping[str, Sequence[Sequence[Cost]]], rows: int) -> None:
    """Prints the median times for each row, beside those of the baseline if there is one."""

    def cells(rounds: Sequence[Cost]) -> list[str]:
        return [two_digits(1e6 * statistics.median(values) / rows) for values in zip(*rounds, strict=True)]

    head = [f"{title}, µs per row", "elapsed", "caller's CPU", "servers' CPU"]
    if any(len(sides) > 1 for sides in costs.values()):
        head += ["baseline: elapsed", "caller's CPU", "servers' CPU", "ratio of elapsed"]
    lines = [
        [way, *cells(ours), *([*cells(others[0]), ratios(ours, others[0])] if others else [""] * (len(head) - 4))]
        for way, (ours, *others) in costs.items()
    ]
    print(table(head, lines), "\n", flush=True)


def of_locks(sides: Sequence[Side], shape: Shape, ways: Sequence[str] = OF_LOCKS) -> dict[str, list[Measure]]:
    rows = {way: shape.names if way == NAMES else shape.holds for way in ways}
    return {way: [partial(side.measure, way, rows[way], is_short=shape.holds <= 10) for side in sides] for way in ways}


async def fill_etcd(endpoint: str, shape: Shape) -> None:
    client = EtcdClient(endpoint)
    await client.open()
    await client.hold_with_own_leases([shape.name(number) for number in range(shape.holds)])
    await client.close()


def list_etcd(etcd: Etcd, expected: int) -> Cost:
    pids = [process.pid for process in etcd.processes.values()]
    command = [*ETCDCTL.split(), PREFIX, "--endpoints", *etcd.endpoints(etcd.leader()), "--command-timeout", "60s"]
    before = cpu_of(pids)
    output, seconds, cpu = timed(command, {"PATH": os.environ["PATH"]}, 1)
    assert output.count(PREFIX.encode()) == expected
    return Cost(seconds, cpu, cpu_of(pids) - before)


def beside_etcd(folder: Path, codes: Sequence[Path], options: argparse.Namespace) -> str:
    """Returns the manual's table of the ways to list locks."""
    shape = Shape(options.rows, options.rows)
    with Etcd(folder / "etcd") as etcd:
        uvloop.run(fill_etcd(etcd.endpoints(etcd.leader())[0], shape))
        with sides_of(folder, codes, shape) as sides:
            ways = {ETCDCTL: [partial(list_etcd, etcd, shape.holds)]}
            costs = in_rounds({**ways, **of_locks(sides, shape, (*OF_LOCKS, "GET /v1/locks"))}, options.rounds)
    print_costs("locks", costs, shape.holds)
    (theirs,) = costs[ETCDCTL]
    lines = [
        [f"`{way}`", rounded_range([cost.seconds for cost in ours]), "" if ours is theirs else ratios(ours, theirs)]
        for way, (ours, *_) in costs.items()
    ]
    return table([f"{shape.holds:,} locks", "seconds", "ratio to etcd"], lines)


def variant(part: str, folder: Path, codes: Sequence[Path], options: argparse.Namespace) -> None:
    holds = 10 if part == "ten" else options.rows // 5
    shape = Shape(holds, 10 if part == "shared" else holds, name_bytes=200 if part == "long-names" else 0)
    with sides_of(folder, codes, shape, at_follower=part == "follower", tls="none" if part == "tls" else None) as sides:
        print_costs(part, in_rounds(of_locks(sides, shape), options.rounds), holds)


def latencies_beside(side: Side, way: str, seconds: float) -> list[float]:
    """Returns the times of a caller's locks and releases while another client lists in a loop."""
    found = []
    with side.cluster.client(side.cluster.wait_for_leader(), timeout=CALL_S) as client:
        pair(client, "other")
        side.lister(way).ask("repeat", way=way, seconds=seconds)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            found.append(pair(client, "other"))
        side.lister(way).answer()
    return found


def bystander(folder: Path, codes: Sequence[Path], options: argparse.Namespace) -> None:
    holds, lines = options.rows // 5, []
    with sides_of(folder, codes, Shape(holds, holds)) as sides:
        for way in OF_LOCKS[:2]:
            series = [Series(way), Series(f"{way}, baseline")][: len(sides)]
            for _ in range(options.rounds):
                for side, found in zip(sides, series, strict=True):
                    found.rounds.append(latencies_beside(side, way, options.seconds))
            for found in series:
                times = (found.median, found.percentile(0.99))
                lines.append([found.title, str(len(found.all)), *(two_digits(1000 * each) for each in times)])
    print(table(["a lock and its release beside", "pairs", "median, ms", "99th percentile, ms"], lines), "\n")


def add_rows(side: Side, numbers: range) -> None:
    """Opens a session and runs a scheduled job for each number. The run also leaves a record and a row of history."""
    with Pipeline(*side.cluster.endpoints()) as pipeline:
        for batch in batched(numbers, PAGE, strict=False):
            session = pb.OpenSessionRequest(ttl_ms=DAY_MS, owner=OWNER)
            pipeline.run(pb.Operation(open_session=session) for _ in batch)
            run = partial(pb.LockRequest, mode=pb.ONCE, key="today", period_ms=DAY_MS, ttl_ms=DAY_MS, owner=OWNER)
            granted = pipeline.run(pb.Operation(lock=run(name=f"{PREFIX}{number:06}")) for number in batch)
            pipeline.run(pb.Operation(unlock={"token": each.lock.token, "succeeded": True}) for each in granted)


def others(folder: Path, codes: Sequence[Path], options: argparse.Namespace) -> str:
    """Returns the manual's table of the other lists."""
    sizes, filled = {options.rows // 10: options.rounds, options.rows: 1}, 0
    lines = {way: [f"`{way}`"] for way in OTHERS}
    with sides_of(folder, codes, None, size=1, settings={"limits": {"sessions_per_caller_max": 10**6}}) as sides:
        for rows, rounds in sizes.items():
            for side in sides:
                add_rows(side, range(filled, rows))
            filled = rows
            costs = in_rounds({way: [partial(side.measure, way, rows) for side in sides] for way in OTHERS}, rounds)
            print_costs(f"{rows:,} rows", costs, rows)
            for way, (ours, *_) in costs.items():
                lines[way].append(rounded_range([1e6 * cost.seconds / rows for cost in ours]))
    return table(["µs per row", *(f"{rows:,} rows" for rows in sizes)], lines.values())


def measured(part: str, folder: Path, codes: Sequence[Path], options: argparse.Namespace) -> str:
    """Runs one part and prints its costs. Returns its table for the manual, or an empty string if it has none."""
    if part in IN_THE_MANUAL:
        return (beside_etcd if part == "locks" else others)(folder, codes, options)
    if part == "bystander":
        bystander(folder, codes, options)
    else:
        variant(part, folder, codes, options)
    return ""


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--part", choices=PARTS, action="append", help="may be given more than once; default: all")
    parser.add_argument("--rows", type=harness.count, default=100_000, help="from 100 to the default, 100000")
    parser.add_argument("--rounds", type=harness.count, default=3, help="default: 3")
    parser.add_argument("--seconds", type=harness.seconds, default=4.0, help="of a bystander's round; default: 4")
    parser.add_argument("--baseline", metavar="COMMIT", help="a commit to compare with, from release 0.21 on")
    parser.add_argument("--page", type=Path, default=MANUAL, help="write the tables here instead of in the manual")
    options = parser.parse_args()
    if not 100 <= options.rows <= 100_000:
        parser.error("--rows must be from 100 to 100000")
    parts = options.part or PARTS
    if "locks" in parts:
        harness.require("etcd", "etcdctl")
    with harness.workspace(options.folder) as folder:
        compileall.compile_dir(ROOT / "lockd", quiet=1)  # The baseline has its bytecode too.
        compileall.compile_dir(ROOT / "pyclient" / "lockd_client", quiet=1)
        codes = [ROOT, *([harness.code_of(options.baseline, folder)] if options.baseline else [])]
        for part in parts:
            began = time.monotonic()
            if text := measured(part, folder / part, codes, options):
                print(text, "\n")
                source = caption("lists", f"--part {part} --rows {options.rows} --rounds {options.rounds}", folder)
                write_block(options.page, f"bench/lists.py --part {part}", f"{text}\n\n{source}")
            print(f"The part {part} took {time.monotonic() - began:.0f} s.\n", flush=True)


if __name__ == "__main__":
    main()
