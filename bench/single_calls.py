"""Measures how well concurrent unary gRPC calls share log entries, in about four minutes.

The first table counts the entries of a backlog of calls, which builds up while the node is paused. The second compares
the throughput with that of an earlier commit on three nodes, as bench/regressions.py does, once on the disk as it is
and once with syncs that take 5 ms longer.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import grpc

from bench import harness
from bench.checkouts import serving
from bench.figures import table
from bench.loops import own_names
from bench.regressions import COLUMNS, Shape
from bench.services import CALL_S
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.compatibility.released import ROOT
from tests.support.cluster import Cluster, running

BASELINE = "a9a92fbf"
"""Release 0.10.0, the last one in which single calls did not wait for each other."""

BACKLOG, CONNECTIONS = 2_000, 4
"""The backlog is spread over several connections, because each may have only 1,000 calls in progress."""

CALLERS = (1, 16, 256)
SLOW_SYNC_MS = 5
SLICE_S, SLICE_S_PER_CALLER = 0.06, 0.002
"""A slice is long enough for each caller to make a few calls, so that its start and its end matter little."""


def entries_of_backlog(cluster: Cluster, node: int) -> int:
    """Sends the backlog to a paused node, and returns the number of log entries that the calls then take."""
    with ExitStack() as stack:
        options = [("grpc.use_local_subchannel_pool", 1)]
        endpoint = cluster.nodes[node].endpoint
        channels = [stack.enter_context(grpc.insecure_channel(endpoint, options)) for _ in range(CONNECTIONS)]
        stubs = [lockd_pb2_grpc.LockServiceStub(channel) for channel in channels]
        for stub in stubs:
            stub.IsLocked(pb.IsLockedRequest(name="connect"), timeout=CALL_S)
        before = cluster.statuses()[node].applied_index
        with cluster.paused(node):
            calls = [
                stubs[number % CONNECTIONS].Lock.future(pb.LockRequest(name=f"{node}/{number}"), timeout=CALL_S)
                for number in range(BACKLOG)
            ]
        assert all(call.result().acquired for call in calls)
        return cluster.statuses()[node].applied_index - before


def backlogs(folder: Path) -> str:
    """Returns the table of entries. The election timeout is long, so that a paused leader stays in office."""
    timing = {"election_timeout_min_ms": 3_000, "election_timeout_max_ms": 4_000}
    with running(folder / "one", 1) as cluster:
        counts = {"one node": entries_of_backlog(cluster, 1)}
    with running(folder / "three", settings=timing) as cluster:
        leader = cluster.wait_for_leader()
        counts["the leader of three"] = entries_of_backlog(cluster, leader)
        counts["a follower"] = entries_of_backlog(cluster, cluster.others(leader)[0])
    return table([f"{BACKLOG:,} queued calls to", "log entries"], [[row, str(count)] for row, count in counts.items()])


def compare(folder: Path, baseline: Path, sync_ms: int, options: argparse.Namespace) -> list[Shape]:
    """Measures each number of callers in both checkouts. Each pass starts new processes, in alternating order."""
    shapes = [Shape(f"sync +{sync_ms} ms", "single", callers, own_names) for callers in options.callers or CALLERS]
    for number in range(options.passes):
        with tempfile.TemporaryDirectory(dir=folder) as data, ExitStack() as stack:
            started = {
                side: stack.enter_context(serving((ROOT, baseline)[side], Path(data, str(side)), sync_ms=sync_ms))
                for side in ((1, 0) if number % 2 else (0, 1))
            }
            for shape in shapes:
                slice_s = max(SLICE_S, SLICE_S_PER_CALLER * shape.tasks)
                shape.measure([started[0], started[1]], options.seconds, slice_s)
    return shapes


def main() -> int:
    parser = harness.parser(__doc__)
    parts = ("backlog", "disk", "slow-disk")
    parser.add_argument("--part", choices=parts, action="append", help="may be given more than once; default: all")
    parser.add_argument("--baseline", metavar="COMMIT", default=BASELINE, help=f"default: {BASELINE}")
    parser.add_argument(
        "--callers", type=harness.count, action="append", help="may be repeated; default: 1, 16 and 256"
    )
    parser.add_argument("--passes", type=harness.count, default=3, help="default: 3")
    parser.add_argument("--seconds", type=harness.seconds, default=6.0, help="for each row in each pass; default: 6")
    options = parser.parse_args()
    chosen = options.part or parts
    if "slow-disk" in chosen:
        harness.require("strace")
    with harness.workspace(options.folder) as folder:
        if "backlog" in chosen:
            print(backlogs(folder), "\n", flush=True)
        if delays_ms := [ms for part, ms in (("disk", 0), ("slow-disk", SLOW_SYNC_MS)) if part in chosen]:
            baseline = harness.code_of(options.baseline, folder)
            rows = [shape.row() for sync_ms in delays_ms for shape in compare(folder, baseline, sync_ms, options)]
            print(table(["pairs per second", "this checkout", options.baseline, *COLUMNS], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
