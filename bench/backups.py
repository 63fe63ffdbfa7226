"""Times `lockd backup` on three nodes with very many locks, and compares it with an earlier commit's.

The nodes' stores are generated, because that is far quicker than taking the locks. Each commit runs its own nodes and
its own `lockd backup` with the default options, and the commits take turns. Throughout, one client holds a lock with a
short TTL, and another keeps locking and unlocking. The exit code is 1 if a backup fails or a client is affected.
"""

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from itertools import chain, islice
from pathlib import Path

from bench import harness
from bench.figures import table, with_range
from bench.many_locks import CALL_S, MIB, NAME, POLL_S, WITHIN_S, Bystander
from lockd.backup.rebase import seed_records
from lockd.backup.restore import BATCH_RECORDS, STORE
from lockd.machine.commands import CLIENT_ID
from lockd.machine.state import State
from lockd.machine.tables import Lease
from lockd.machine.versions import RUNS
from lockd.persistence.memory import MemoryStore
from lockd.persistence.open_store import open_store
from lockd.proto import log_pb2
from lockd.raft.codec import STATE
from lockd_client import LockdError
from tests.compatibility.released import as_released
from tests.support.cluster import ROOT, Cluster
from tests.support.eventually import eventually

LOCKS_PER_SESSION = 100
SESSION_TTL_MS = 3_600_000
CALLER, OWNER = "bench", "bench@host:1"
HELD_TTL_S = 10
THIS = "this checkout"


def generated_records(locks: int) -> Iterator[tuple[bytes, bytes]]:
    """Returns the records of a restored node whose sessions hold this many locks. Release 0.8 can read them too."""
    state, sessions = State(), 1 + locks // LOCKS_PER_SESSION
    state.set_scalars(version=RUNS, cluster_id=1, last_token=locks, last_lease=sessions)
    for id in range(1, sessions + 1):
        state.put_lease(
            Lease(id=id, deadline_ms=SESSION_TTL_MS, ttl_ms=SESSION_TTL_MS, is_session=True, caller=CALLER, owner=OWNER)
        )
    return chain(seed_records(state, MemoryStore(), index=2, quiet_ms=0), _hold_records(locks, sessions))


def _hold_records(locks: int, sessions: int) -> Iterator[tuple[bytes, bytes]]:
    """Yields the stored holds. It reuses one message, which is five times as fast as the node's own encoder."""
    hold = log_pb2.Hold(owner=OWNER, count=1, acquired_ms=1)
    key, want = hold.key, hold.wants.add()
    key.caller = CALLER
    for token in range(1, locks + 1):
        number = token.to_bytes(8, "big")
        hold.token = token
        hold.lease = hold.session = 1 + token % sessions
        key.id = CLIENT_ID + bytes(16) + number
        want.name = NAME.format(token % 1000, token)
        yield STATE + b"h" + number, hold.SerializeToString()


async def fill(clusters: Sequence[Cluster], records: Iterator[tuple[bytes, bytes]]) -> None:
    """Gives every node of these clusters a store with the same records."""
    nodes = [node for cluster in clusters for node in cluster.nodes.values()]
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(open_store(node.data / STORE, node_id=node.id))) for node in nodes]
        while batch := dict(islice(records, BATCH_RECORDS)):
            for store in stores:
                await store.write(batch)


def start(cluster: Cluster) -> None:
    """Starts a cluster, and waits for as long as its nodes may take to load their state."""

    def is_serving() -> bool:
        assert all(node.is_running for node in cluster.nodes.values()), "a node has ended"
        statuses = cluster.statuses().values()
        return sum(bool(status.leader_id) for status in statuses) == len(cluster.nodes)

    cluster.start()
    eventually(is_serving, WITHIN_S, every_s=5 * POLL_S)


@dataclass
class Subject:
    """One commit's cluster and its results. `wrapper` is the command under which Python runs that commit's code."""

    title: str
    cluster: Cluster
    wrapper: list[str]
    first_bytes_s: list[float] = field(default_factory=list)
    whole_s: list[float] = field(default_factory=list)
    longest_call_s: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    @property
    def file(self) -> Path:
        return self.cluster.folder / "lockd.backup"

    @contextmanager
    def holding_a_lock(self) -> Iterator[None]:
        """Holds a lock during the block, and records a failure if it is lost or if the leader changes."""
        with self.cluster.client(timeout=CALL_S) as client:
            term = client.status().term
            try:
                with client.lock("held", ttl=HELD_TTL_S) as lock:
                    yield
                    if [holder.token for holder in client.get("held").holders] != [lock.token]:
                        self.failures.append("the cluster has dropped the held lock")
            except LockdError as error:
                self.failures.append(f"the held lock: {error!r}")
            if client.status().term != term:
                self.failures.append("the leader has changed")

    def back_up(self, locks: int) -> None:
        """Takes one backup through a pipe, which shows when its first bytes arrive."""
        command = [*self.wrapper, sys.executable, "-m", "lockd", "backup", "-"]
        (environment,) = self.cluster.client_environments(1)
        with self.holding_a_lock(), Bystander(self.cluster.endpoints()) as other, self.file.open("wb") as file:
            began = time.monotonic()
            with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT, env=environment) as process:
                assert process.stdout is not None
                lines = [process.stdout.readline(), process.stdout.readline()]
                self.first_bytes_s.append(time.monotonic() - began)
                file.writelines(lines)
                while part := process.stdout.read(MIB):
                    file.write(part)
            ended = time.monotonic()
        self.whole_s.append(ended - began)
        self.longest_call_s.append(max(other.gaps(began, ended), default=ended - began))
        self.failures += other.failures
        if process.returncode:
            self.failures.append(f"lockd backup exited with {process.returncode}")
        elif (found := json.loads(lines[1])["locks"]) <= locks:
            self.failures.append(f"the backup has only {found} locks")

    def row(self) -> list[str]:
        return [
            self.title,
            with_range(self.first_bytes_s, digits=1),
            with_range(self.whole_s, digits=1),
            f"{self.file.stat().st_size / MIB:.0f}",
            with_range([1000 * seconds for seconds in self.longest_call_s]),
            str(len(self.failures)),
        ]


def measure(folder: Path, wrappers: dict[str, list[str]], locks: int, rounds: int) -> list[Subject]:
    with ExitStack() as stack:
        subjects = []
        for number, (title, wrapper) in enumerate(wrappers.items()):
            cluster = Cluster(folder / f"cluster{number}", under=dict.fromkeys((1, 2, 3), wrapper).__getitem__)
            subjects.append(Subject(title, stack.enter_context(cluster), wrapper))
        began = time.monotonic()
        asyncio.run(fill([subject.cluster for subject in subjects], generated_records(locks)))
        print(f"generated the stores after {time.monotonic() - began:.0f} s", flush=True)
        for subject in subjects:
            start(subject.cluster)
        print(f"started the nodes after {time.monotonic() - began:.0f} s\n", flush=True)
        for number in range(rounds):
            for subject in reversed(subjects) if number % 2 else subjects:
                subject.back_up(locks)
    return subjects


def restore(folder: Path, file: Path, locks: int) -> str:
    """Restores a backup on one of three new nodes, checks that each of them gets the locks, and describes the times."""
    with Cluster(folder) as cluster:
        node = ["--cluster", str(cluster.file), "--id", "1", "--data-dir", str(cluster.nodes[1].data)]
        command = [sys.executable, "-m", "lockd", "restore", str(file), *node, "--grace", "0"]
        began = time.monotonic()
        subprocess.run(command, stdout=subprocess.DEVNULL, cwd=ROOT, env=cluster.environment(), check=True)
        restored = time.monotonic()
        start(cluster)
        started = time.monotonic()
        for id in cluster.nodes:
            with cluster.client(id, timeout=CALL_S) as client:
                assert [holder.token for holder in client.get(NAME.format(locks % 1000, locks)).holders] == [locks]
    return f"lockd restore took {restored - began:.1f} s, and the new cluster served {started - restored:.1f} s later."


def main() -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--locks", type=harness.count, default=100_000, help="default: 100000")
    parser.add_argument("--rounds", type=harness.count, default=3, help="default: 3")
    parser.add_argument("--baseline", metavar="COMMIT", help="a commit to compare with, from release 0.8 on")
    parser.add_argument("--restore", action="store_true", help="also restore the last backup on three new nodes")
    options = parser.parse_args()
    with harness.workspace(options.folder) as folder:
        wrappers = {THIS: list[str]()}
        if options.baseline:
            wrappers[options.baseline] = as_released(harness.code_of(options.baseline, folder))
        ours, *others = subjects = measure(folder, wrappers, options.locks, options.rounds)
        head = [f"{options.locks:,} locks", "first bytes, s", "whole backup, s", "MiB", "longest call, ms", "failures"]
        print(table(head, [subject.row() for subject in subjects]), "\n")
        for other in others:
            ratios = [mine / theirs for mine, theirs in zip(ours.whole_s, other.whole_s, strict=True)]
            print(f"A backup takes {with_range(ratios, digits=2)} times as long as with {other.title}.")
        for subject in subjects:
            for failure in subject.failures:
                print(f"failed with {subject.title}: {failure}")
        sys.stdout.flush()
        if options.restore and not ours.failures:
            print(restore(folder / "restored", ours.file, options.locks))
    return 1 if ours.failures else 0


if __name__ == "__main__":
    sys.exit(main())
