"""Checks the Redis port with unchanged libraries and applications, at full size. It takes about twenty minutes.

The parts are sequences (random calls of libraries), applications (frameworks with their workers) and scripts (seeded
changes to lock scripts), which are all compared with a real Redis; failover (each client against each fault of its
node), breaks (of each library's and application's lock, while its connections change nodes), contention (20 Redis
clients and five `lockd run` loops while leaders fail), pollers (200 of them on a held lock) and connections (2,000 to
one node).
"""

import argparse
import os
import random
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.client.adapters.peers import redis_server
from tests.suites.redis_clients import crowds
from tests.suites.redis_clients.applications import APPLICATIONS, compare
from tests.suites.redis_clients.breaks import (
    application_runs_alone,
    lock_passes_on_when_its_ttl_ends,
    release_ends_only_a_lock_without_a_ttl,
)
from tests.suites.redis_clients.contention import trial
from tests.suites.redis_clients.failover import CLIENTS, FAULTS, recoveries
from tests.suites.redis_clients.libraries import LIBRARIES
from tests.suites.redis_clients.nodes import running_with_redis
from tests.suites.redis_clients.scripts import compare_changed
from tests.suites.redis_clients.sequences import Comparison

SEQUENCES, STEPS = 5, 200
CHANGED_SCRIPTS = 50_000
RECOVERY_S = 10


def sequences(folder: Path, seed: int) -> Iterator[str]:
    """Sends the calls to a follower. The short tests use a single node."""
    with running_with_redis(folder) as cluster, redis_server() as real:
        port = cluster.redis_ports[cluster.others(cluster.wait_for_leader())[0]]
        for name, library in LIBRARIES.items():
            with cluster.client() as client, Comparison(library, real.port, port, client) as comparison:
                for number in range(SEQUENCES):
                    comparison.run(seed * SEQUENCES + number, STEPS, with_expiry=number == 0)
            assert comparison.never_succeeded() == set()
            yield f"{name}: the same answers to {comparison.answers.total()} calls"


def applications(folder: Path, _seed: int) -> Iterator[str]:
    with running_with_redis(folder) as cluster, redis_server() as real:
        port = cluster.redis_ports[cluster.others(cluster.wait_for_leader())[0]]
        for name, application in APPLICATIONS.items():
            yield f"{name}: {compare(application, real.port, port)}"
        assert [line for node in cluster.nodes.values() for line in node.log_events("Redis command refused")] == []


def scripts(folder: Path, seed: int) -> Iterator[str]:
    with running_with_redis(folder, 1) as cluster, redis_server() as real:
        yield compare_changed(real.port, cluster.redis_ports[1], seed, CHANGED_SCRIPTS)


def failover(folder: Path, _seed: int) -> Iterator[str]:
    slow = []
    for fault, name, old_s, new_s in recoveries(folder, CLIENTS, FAULTS):
        yield f"{name}, node {fault}: {old_s:.1f} s for an old process, {new_s:.1f} s for a new one"
        if max(old_s, new_s) > RECOVERY_S:
            slow.append((name, fault))
    assert slow == [], f"these took more than {RECOVERY_S} s: {slow}"


def breaks(folder: Path, _seed: int) -> Iterator[str]:
    with running_with_redis(folder) as cluster, redis_server() as real:
        for name, library in LIBRARIES.items():
            release_ends_only_a_lock_without_a_ttl(cluster, library, name)
            took_s = lock_passes_on_when_its_ttl_ends(cluster, library, name)
            yield f"{name}: no overlap; the rival got the lock after {took_s:.1f} s"
        for name, application in APPLICATIONS.items():
            yield f"{name}: no overlap; the lock was ended by {application_runs_alone(cluster, application, real.port)}"


def contention(folder: Path, seed: int) -> Iterator[str]:
    yield trial(folder, seed, clients=20, loops=5, locks=5, faults=10, calm_s=1.0)


def pollers(folder: Path, _seed: int) -> Iterator[str]:
    with running_with_redis(folder) as cluster:
        yield crowds.polls_write_nothing(cluster, 200, 10.0)
        yield crowds.polls_cost_no_lease(cluster, 200, 30.0)


def connections(folder: Path, _seed: int) -> Iterator[str]:
    yield crowds.connections(folder / "default", 2_000)
    yield "connections_max 500: " + crowds.connections(folder / "limit", 2_000, limits={"connections_max": 500})
    yield "1,024 open files: " + crowds.connections(folder / "files", 2_000, files_max=1_024)


PARTS: dict[str, Callable[[Path, int], Iterator[str]]] = {
    part.__name__: part
    for part in (sequences, applications, scripts, failover, breaks, contention, pollers, connections)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--part", choices=[*PARTS], action="append", help="may be repeated; default: all")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    for part in options.part or PARTS:
        with tempfile.TemporaryDirectory(prefix="lockd-redis-") as folder:
            for line in PARTS[part](Path(folder), options.seed):
                print(f"{part}: {line} (load {os.getloadavg()[0]:.1f})", flush=True)


if __name__ == "__main__":
    main()
