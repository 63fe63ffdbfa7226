"""Blocks the logs of three loaded nodes, kills the leader, and checks what the nodes report once the logs are read.

Run it with `make suite NAME=blocked-logs`.
"""

import argparse
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import httpx
import psutil

from lockd.logs.writer import BYTES_MAX
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.load import Load, LoadProcesses
from tests.support.log_collector import Collector
from tests.support.ports import free_port
from tests.support.tally import Tally
from tests.support.workloads import STEADY_TASKS, steady

LONG_NAME = "é" * 250
"""JSON escapes this name to 1,500 bytes, so that a modest rate of audited calls fills the queue."""

LOCKS_PER_S, PROGRESS_GRANTS = 100, 20
AUDIT_INTERVAL_S = 0.03
WRITING_BYTES = 8192
"""An upper bound for the lines that a node has taken from its queue when it blocks."""


class BlockedCluster(Cluster):
    """Three nodes that log to full pipes, and whose log queues have room for `queue_bytes`."""

    def __init__(self, folder: Path, queue_bytes: int) -> None:
        super().__init__(folder, under=lambda id: ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(folder / f"pipe{id}")])
        self._queue_bytes = queue_bytes
        self.collectors = {id: Collector(folder / f"pipe{id}") for id in self.nodes}
        self._http = {id: f"127.0.0.1:{free_port()}" for id in self.nodes}

    def command(self, id: int) -> list[str]:
        program = (
            f"from lockd import cli; from lockd.logs import writer; writer.BYTES_MAX = {self._queue_bytes}; cli.main()"
        )
        return [sys.executable, "-c", program, *super().command(id)[3:], "--http", self._http[id]]

    def http_client(self, id: int) -> httpx.Client:
        return httpx.Client(base_url=f"http://{self._http[id]}", timeout=TIMEOUT_S, trust_env=False)

    def dropped(self, id: int) -> dict[str, int]:
        """Returns a node's counts of dropped lines, according to its metrics."""
        text = httpx.get(f"http://{self._http[id]}/metrics", timeout=TIMEOUT_S, trust_env=False).text
        found = re.findall(r'^lockd_log_lines_dropped_total\{kind="(\w+)"\} (\S+)', text, re.MULTILINE)
        return {kind: int(float(count)) for kind, count in found}

    def reported(self, id: int) -> dict[str, int]:
        """Reads a node's log, and returns the counts of dropped lines that it reports."""
        reports = [line for line in self.collectors[id].read() if line["event"] == "log lines dropped"]
        return {kind: sum(line[kind] for line in reports) for kind in ("audit", "other")}

    def memory_mib(self) -> list[int]:
        return [psutil.Process(node.pid).memory_info().rss >> 20 for node in self.nodes.values()]


def check(folder: Path, seconds: float, queue_bytes: int = BYTES_MAX) -> Iterator[str]:
    """Keeps the logs blocked for at least `seconds`, and until every node has dropped lines. Yields the figures."""
    with BlockedCluster(folder, queue_bytes) as cluster, ExitStack() as stack:
        for collector in cluster.collectors.values():
            stack.callback(collector.close)
        began = time.monotonic()
        cluster.start()
        cluster.wait_until_healthy()
        answered = dict.fromkeys(cluster.nodes, 0)

        def act(id: int, client: httpx.Client, _tally: Tally) -> None:
            """Makes an audited call over HTTP, because a gRPC client would move to the leader."""
            with suppress(httpx.HTTPError):  # The node may be the one that is killed.
                client.post("/v1/sizes", json={"name": LONG_NAME, "size": 1 + answered[id] % 2}).raise_for_status()
                answered[id] += 1

        actors = {f"admin{id}": partial(act, id, stack.enter_context(cluster.http_client(id))) for id in cluster.nodes}
        with (
            LoadProcesses(steady, cluster.client_environments(1), interval_s=STEADY_TASKS / LOCKS_PER_S) as load,
            Load(actors, interval_s=AUDIT_INTERVAL_S),
        ):
            load.wait_for_grants(PROGRESS_GRANTS)
            yield f"memory at the start: {cluster.memory_mib()} MiB"
            _pause_until(began + seconds / 5)
            killed = cluster.wait_for_leader()
            killed_at = time.monotonic()
            cluster.kill(killed)
            cluster.wait_for_leader(*cluster.others(killed))
            yield f"leader {killed} killed; a new one was seen after {time.monotonic() - killed_at:.2f} s"
            load.wait_for_grants(PROGRESS_GRANTS)
            cluster.start(killed)
            cluster.wait_until_healthy()
            for fifth in (3, 4, 5) if seconds else ():
                _pause_until(began + seconds * fifth / 5)
                dropped = [cluster.dropped(id)["audit"] for id in cluster.nodes]
                yield f"after {seconds * fifth / 5:.0f} s: {cluster.memory_mib()} MiB, {dropped} audit lines dropped"
            eventually(lambda: all(cluster.dropped(id)["audit"] for id in cluster.nodes))
            load.wait_for_grants(PROGRESS_GRANTS)
            load.stop()
        yield f"{load.total.calls} lock calls, none failed, and {sum(answered.values())} audited calls"

        for id, collector in cluster.collectors.items():
            eventually(partial(lambda id: cluster.reported(id) == cluster.dropped(id), id))
            if id != killed:  # Each audited call is either in the log or counted.
                eventually(partial(_is_accounted_for, cluster, id, answered[id]))
            assert len(collector.data) <= queue_bytes + WRITING_BYTES
            yield f"node {id} reports that it dropped {cluster.reported(id)}"

        cluster.collectors[killed].block()
        stopped_at = time.monotonic()
        assert cluster.stop(killed) == [0]
        yield f"SIGTERM stopped a node with a blocked log in {time.monotonic() - stopped_at:.1f} s"


def _is_accounted_for(cluster: BlockedCluster, id: int, calls: int) -> bool:
    written: int = sum(line["event"] == "semaphore size set" for line in cluster.collectors[id].read())
    return written + cluster.reported(id)["audit"] >= calls


def _pause_until(moment: float) -> None:
    sleep_in_real_time(moment - time.monotonic())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="how long the logs stay blocked")
    with tempfile.TemporaryDirectory(prefix="lockd-blocked-logs-") as folder:
        for line in check(Path(folder), parser.parse_args().seconds):
            print(line, flush=True)  # noqa: T201  # This is the program's output.


if __name__ == "__main__":
    main()
