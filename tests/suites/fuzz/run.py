"""Abuses real nodes, one surface at a time, and checks that another client does not notice.

    python -m tests.suites.fuzz.run --surface rpc --seconds 600 --seed 7

For each finding it prints the seed and the name of a file with the steps that led to it. `--replay FILE` repeats them.
The seed alone repeats the input, but not the order in which parallel calls run. Exits with 1 if something was found.

These count as findings:

- a wrong response to the well-behaved client, or none within 10 s, and any call that is unanswered after 25 s. During
  a flood of calls, that client uses a stream that is already open. An overload is checked only once it is over;
- an INTERNAL error, an error that status_codes.py does not list, or an INVALID_ARGUMENT without a field;
- an error or traceback in the log, unless it reports the member that the fuzzer plays;
- more than 200 log lines from libraries;
- memory growth above 48 MiB after warm-up, or for `connections`, total use above 1 GiB;
- a node that crashes, does not stop cleanly, or restarts with acknowledged writes missing or altered;
- a node that rejects damaged data but accepts it on the next start;
- a store whose records differ from those of a dictionary with the same writes.
"""

import argparse
import asyncio
import itertools
import json
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import structlog

from lockd.persistence.errors import StoreError
from tests.persistence.model import compare_with_dictionary
from tests.suites.fuzz import connections, disk, peers, resp, rpc
from tests.suites.fuzz.watching import GROWTH_MAX, Findings, Memory, Sentinel, Target, check_end
from tests.suites.redis_clients.nodes import running_with_redis
from tests.support.cluster import Cluster, running

LIMITS = {"records_per_caller_max": 10_000_000, "sessions_per_caller_max": 1_000_000}
"""Higher limits for the nodes.

Without tokens all callers share them, and the fuzzer must not use up those of the sentinel.
"""

CALLERS = {"tokens": [{"name": "admin", "role": "admin"}, {"name": "sentinel", "role": "lock"}]}


def run_rpc(
    findings: Findings,
    seconds: float,
    folder: Path,
    steps: list[dict[str, object]] | None = None,
    *,
    secured: bool = False,
) -> str:
    """Fuzzes the client port. With `secured`, it does so over TLS and with an admin's access token."""
    settings = {"limits": LIMITS, "compact_entries": 2_000}
    guard: dict[str, Any] = {"tls": "none", "auth": CALLERS} if secured else {}
    with running(folder, 1, settings=settings, **guard) as cluster:
        target, other = (_target(cluster, name) for name in ("admin", "sentinel"))
        sentinel = Sentinel(other, findings)
        memory = Memory(cluster.nodes[1].pid)
        try:
            with sentinel.load():
                summary = rpc.replay(target, findings, steps) if steps else rpc.fuzz(target, findings, seconds)
        finally:
            memory.stop()
        if cluster.nodes[1].is_running:
            sentinel.check_held()
        sentinel.close()
        check_memory(memory, findings)
        check_end(cluster, [1], findings)
        return f"{summary}; {describe_sentinel(sentinel)}; {memory}"


def _target(cluster: Cluster, token: str) -> Target:
    endpoint = cluster.nodes[1].endpoint
    if not cluster.settings.get("tls"):
        return Target(endpoint)
    return Target(endpoint, cluster.secured.secret(token), cluster.secured.authority.ca)


def run_redis(findings: Findings, seconds: float, folder: Path, steps: list[dict[str, object]] | None = None) -> str:
    """Fuzzes the Redis port, including its recognition of scripts."""
    settings = {"limits": LIMITS, "compact_entries": 2_000}
    with running_with_redis(folder, 1, settings=settings) as cluster:
        sentinel = Sentinel(Target(cluster.nodes[1].endpoint), findings)
        memory = Memory(cluster.nodes[1].pid)
        try:
            with sentinel.load():
                summary = resp.fuzz(cluster.redis_ports[1], findings, seconds, steps)
        finally:
            memory.stop()
        if cluster.nodes[1].is_running:
            sentinel.check_held()
        sentinel.close()
        check_memory(memory, findings)
        check_end(cluster, [1], findings)
        return f"{summary}; {describe_sentinel(sentinel)}; {memory}"


def run_disk(findings: Findings, seconds: float, folder: Path, steps: list[dict[str, object]] | None = None) -> str:
    return disk.fuzz(folder, findings, seconds, steps)


def run_store(findings: Findings, seconds: float, folder: Path, steps: list[dict[str, Any]] | None = None) -> str:
    """Compares new stores with a dictionary, each with a seed of its own."""
    seeds = [step["seed"] for step in steps] if steps else itertools.count(findings.seed)
    deadline = time.monotonic() + seconds
    stores = 0
    for seed in seeds:
        stores += 1
        try:
            asyncio.run(compare_with_dictionary(folder / str(seed), seed, rounds=50))
        except (AssertionError, StoreError) as error:
            findings.add(str(error), {"seed": seed})
        else:
            shutil.rmtree(folder / str(seed))
        if time.monotonic() >= deadline:
            break
    return f"{stores} stores"


def run_peers(findings: Findings, seconds: float, folder: Path, steps: list[dict[str, object]] | None = None) -> str:
    with running(folder, 3, settings={"limits": LIMITS, "peer_secret": peers.SECRET}) as cluster:
        cluster.stop(peers.LIAR)
        cluster.wait_for_leader(1, 2)
        targets = [Target(cluster.nodes[id].endpoint) for id in (1, 2)]
        sentinel = Sentinel(targets[0], findings, others=targets[1:], patient=True)
        memories = [Memory(cluster.nodes[id].pid) for id in (1, 2)]
        try:
            with sentinel.load():
                summary = peers.fuzz(cluster, findings, seconds, steps)
        finally:
            for memory in memories:
                memory.stop()
        if all(cluster.nodes[id].is_running for id in (1, 2)):
            cluster.start(peers.LIAR)
            try:
                cluster.wait_until_healthy()
                sentinel.check_held()
            except AssertionError as error:
                findings.add(f"the three nodes do not come together again: {error}")
        sentinel.close()
        for memory in memories:
            check_memory(memory, findings)
        check_end(cluster, [1, 2], findings, peers.LIAR)
        return f"{summary}; {describe_sentinel(sentinel)}, {sentinel.retries} asked again; {memories[0]}"


def run_connections(
    findings: Findings, seconds: float, folder: Path, *, phases: Sequence[str] | None = None, scale: float = 1.0
) -> str:
    """Runs the phases in sequence, each with a node of its own. `scale` multiplies the numbers of connections."""
    summary = []
    chosen = [phase for phase in connections.PHASES if not phases or phase.name in phases]
    for place, phase in enumerate(chosen):
        size = 3 if phase.peers else 1
        files = phase.open_files_max
        under = ["prlimit", f"--nofile={files}:{files}"] if files else []
        with running(folder / str(place), size, settings={"limits": LIMITS}, under=lambda _: under) as cluster:  # noqa: B023
            part = seconds / len(chosen)
            summary.append(connections.fuzz_phase(phase, cluster, findings, part, scale))
            check_end(cluster, [*cluster.nodes], findings)
    return "\n  " + "\n  ".join(summary)


def check_memory(memory: Memory, findings: Findings) -> None:
    if memory.growth() > GROWTH_MAX:
        findings.add(f"memory grew by {memory.growth() >> 20} MiB after the warm-up; the bound is {GROWTH_MAX >> 20}")


def describe_sentinel(sentinel: Sentinel) -> str:
    p50, p99 = sentinel.percentiles()
    return f"another client: {len(sentinel.latencies)} calls, p50 {p50:.1f} ms, p99 {p99:.1f} ms"


SURFACES: dict[str, Callable[..., str]] = {
    "rpc": run_rpc,
    "redis": run_redis,
    "peers": run_peers,
    "disk": run_disk,
    "store": run_store,
    "connections": run_connections,
}


def run(surface: str, seconds: float, seed: int, found: Path, **options: Any) -> Findings:
    """Fuzzes one surface, and prints a summary line. The steps that led to each finding are saved in the folder
    `found`.
    """
    findings = Findings(surface, seed, found)
    memory = Path("/dev/shm")  # The thousands of damaged directories need not be on disk.
    folder = Path(tempfile.mkdtemp(prefix="lockd-fuzz-", dir=memory if surface == "disk" and memory.is_dir() else None))
    begun = time.monotonic()
    try:
        summary = SURFACES[surface](findings, seconds, folder, **options)
    finally:
        if findings.found:
            print(f"the nodes' folders are kept in {folder}", flush=True)
        else:
            shutil.rmtree(folder, ignore_errors=True)
    count = len(findings.found)
    print(f"{surface}, seed {seed}, {time.monotonic() - begun:.0f} s: {count} findings; {summary}", flush=True)
    return findings


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--surface", choices=[*SURFACES], action="append", help="may be repeated; default: all")
    parser.add_argument("--phase", action="append", help="of connections; default: all")
    parser.add_argument("--secured", action="store_true", help="of rpc: over TLS, with the token of an admin")
    parser.add_argument("--seconds", type=float, default=600.0, help="for each surface")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--found", type=Path, default=Path(".fuzz"), help="where the steps of what is found are kept")
    parser.add_argument("--replay", type=Path, help="a file of steps; with one --surface")
    options = parser.parse_args()
    # The disk fuzzer starts hundreds of replicas in this process, and their log would bury the findings.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger("warning"))
    steps = [json.loads(line) for line in options.replay.read_text().splitlines()] if options.replay else None
    found = 0
    for surface in options.surface or SURFACES:
        own: dict[str, Any] = {"steps": steps} if steps else {}
        if surface == "connections":
            own = {"phases": options.phase}
        elif surface == "rpc":
            own["secured"] = options.secured
        found += len(run(surface, options.seconds, options.seed, options.found, **own).found)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
