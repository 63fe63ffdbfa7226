"""Runs one benchmark, or lists the benchmarks. This is `make bench`."""

import os
import sys

BENCHMARKS = {
    "one-lock": "The latency of one lock, beside that of gRPC and of the disk.",
    "compare": "Throughput and failover beside etcd, ZooKeeper and Redis. Rewrites the manual. About 16 minutes.",
    "deployments": "Latency beside etcd, with simulated networks and disks. Rewrites the manual. About 5 minutes.",
    "lists": "Lists of 100,000 locks beside etcd, and the other lists. Rewrites the manual. About 6 minutes.",
    "regressions": "Throughput and failover beside an earlier commit. About 5 minutes.",
    "failovers": "Four kinds of failover, and expiring 100,000 leases, beside an earlier commit. About 15 minutes.",
    "busy-threads": "What the renewal process costs programs that take locks or compute. About 5 minutes.",
    "frozen-leader": "How long the client of each language takes to get past a frozen leader. About 3 minutes.",
    "budget": "The Python calls, log entries, syncs and messages of one lock and release.",
    "capacity": "Thousands of idle and waiting clients. About 6 minutes.",
    "many-locks": "Holding and expiring 100,000 locks. About 2 minutes.",
    "job-arrays": "Job arrays of 10,000 beside an unrelated client. About 1 minute.",
    "greedy": "How much a greedy caller slows down another. About 2 minutes.",
    "overload": "How often a lock changes hands when it has too many requests. About 8 minutes.",
    "reports": "Reports on a night of 3 million holds. About 6 minutes.",
    "backups": "A backup of very many locks.",
    "startup": "The time that `lockd run x -- true` takes.",
    "crontab": "The start and the memory of 50 jobs that are due at once. About 2 minutes.",
    "handovers": "Whole handovers beside `mysqldump | mysql`, mydumper and `sqlite3`. About 25 minutes.",
}
"""What each benchmark measures. Its module has the same name, with underscores."""


def main(name: str = "", *arguments: str) -> None:
    if not name:
        print("Run a benchmark with `make bench NAME=one-lock`. ARGS=--help shows its options.\n")
        for each, subject in BENCHMARKS.items():
            print(f"  {each:<15}{subject}")
    elif name in BENCHMARKS:
        os.execv(sys.executable, [sys.executable, "-m", f"bench.{name.replace('-', '_')}", *arguments])
    else:
        sys.exit(f"Error: there is no benchmark named {name}; `make bench` lists them")


if __name__ == "__main__":
    main(*sys.argv[1:])
