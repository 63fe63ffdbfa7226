"""Gives lockd and etcd the same interface. Each has a node on every host of a network, and its default timeouts."""

import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Protocol

from bench.etcd import Etcd
from bench.farm import Condition, etcd_holder, lockd_holder
from tests.suites.faults.cluster import plain_cluster
from tests.suites.faults.network import Network
from tests.suites.slow_cluster.cases import Case, Slow
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

TTL_S = 30
CALL_S = 30
"""The time limit of a whole command. Within it, each call of `lockd run` has its default timeout."""

DEFAULT_TIMEOUT_SYNC_S = 2
"""The manual promises no more with the default timeout. With slower syncs, a call may take CALL_S, as in etcdctl."""


class Service(Protocol):
    endpoints: list[str]
    environment: dict[str, str]
    """The environment of the command line."""
    holder: Callable[[Sequence[str], int, int], Awaitable[Condition]]
    """Starts an idle holder of bench/farm.py."""

    def locked(self, name: str, *command: str) -> list[str]:
        """Returns the command line that waits for a lock, and runs a command under it."""

    def is_held(self, name: str) -> bool: ...

    def pids(self) -> list[int]: ...

    def leader_pid(self) -> int: ...

    def term(self) -> int: ...


class LockdService:
    def __init__(self, cluster: Cluster, case: Case) -> None:
        self._cluster = cluster
        needs_timeout = case.slow is Slow.DISKS and case.seconds > DEFAULT_TIMEOUT_SYNC_S
        self._options = [f"--ttl={TTL_S}s", *([f"--timeout={CALL_S}s"] if needs_timeout else [])]
        self.endpoints = cluster.endpoints()
        (self.environment,) = cluster.client_environments(1)
        self.holder: Callable[[Sequence[str], int, int], Awaitable[Condition]] = lockd_holder

    def locked(self, name: str, *command: str) -> list[str]:
        return [sys.executable, "-m", "lockd", "run", name, *self._options, "--", *command]

    def is_held(self, name: str) -> bool:
        with self._cluster.client(timeout=TIMEOUT_S) as client:
            return bool(client.is_locked(name))

    def pids(self) -> list[int]:
        return [node.pid for node in self._cluster.nodes.values()]

    def leader_pid(self) -> int:
        return self._cluster.nodes[self._cluster.wait_for_leader(every_s=0.2)].pid

    def term(self) -> int:
        return max(status.term for status in eventually(self._cluster.statuses).values())


class EtcdService:
    def __init__(self, etcd: Etcd) -> None:
        self._etcd = etcd
        self.endpoints = etcd.endpoints()
        self.environment = os.environ | {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": ",".join(self.endpoints)}
        self.holder: Callable[[Sequence[str], int, int], Awaitable[Condition]] = etcd_holder

    def locked(self, name: str, *command: str) -> list[str]:
        return ["etcdctl", "lock", f"--ttl={TTL_S}", f"--command-timeout={CALL_S}s", name, "--", *command]

    def is_held(self, name: str) -> bool:
        command = ["etcdctl", "get", f"--command-timeout={CALL_S}s", "--prefix", "--keys-only", f"{name}/"]
        return bool(subprocess.run(command, env=self.environment, stdout=subprocess.PIPE, check=True).stdout.strip())

    def pids(self) -> list[int]:
        return [process.pid for process in self._etcd.processes.values()]

    def leader_pid(self) -> int:
        return self._etcd.processes[eventually(self._etcd.leader, every_s=0.2)].pid

    def term(self) -> int:
        return eventually(self._etcd.term)


@contextmanager
def running_lockd(folder: Path, network: Network, case: Case) -> Iterator[Service]:
    with plain_cluster(folder, network) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield LockdService(cluster, case)


@contextmanager
def running_etcd(folder: Path, network: Network, _case: Case) -> Iterator[Service]:
    with Etcd(folder, hosts=network.nodes.values()) as etcd:
        yield EtcdService(etcd)


SERVICES: dict[str, Callable[[Path, Network, Case], AbstractContextManager[Service]]] = {
    "lockd": running_lockd,
    "etcd": running_etcd,
}
