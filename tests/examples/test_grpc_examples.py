"""Runs the programs of docs/clients/grpc.md, unchanged, while the nodes of a real cluster fail.

CI tries two of the faults. `make suite NAME=grpc-examples` tries all of them.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.conventions.sources import ROOT
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import unreachable_proxy

pytestmark = pytest.mark.needs("other languages")

EXAMPLES = ROOT / "examples"
PROGRAMS = {
    "python": [sys.executable, str(EXAMPLES / "python" / "lock.py")],
    "node": ["node", str(EXAMPLES / "node" / "lock.js")],
}
TTL_STEPS = 150
"""The examples take at least their TTL for this many steps."""

HOLDER_STEPS, WAITER_STEPS = TTL_STEPS + 30, 3


@pytest.fixture(scope="module", autouse=True)
def node_modules() -> None:
    if not (shutil.which("node") and shutil.which("npm")):
        pytest.skip("Node and npm are not installed")
    if not (EXAMPLES / "node" / "node_modules" / "eslint").exists():
        subprocess.run(["npm", "ci", "--no-audit", "--no-fund"], cwd=EXAMPLES / "node", check=True)


class Workers:
    """Starts the examples. All that take one lock append to one file, which therefore has their steps in order."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self._cluster = cluster
        self._stack = stack
        self.addresses = ",".join(cluster.endpoints())
        (environment,) = cluster.client_environments(1)
        self.environment = {**environment, **unreachable_proxy()}
        self.processes: list[subprocess.Popen[str]] = []

    def start(self, language: str, name: str, steps: int) -> subprocess.Popen[str]:
        command = [*PROGRAMS[language], self.addresses, name, str(steps)]
        with (self._cluster.folder / f"{name}.steps").open("a") as output:
            process = subprocess.Popen(command, stdout=output, stderr=subprocess.PIPE, text=True, env=self.environment)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self.processes.append(process)
        return process

    def tokens(self, name: str) -> list[int]:
        """Returns the fencing token of each step that has been made under this lock."""
        text = (self._cluster.folder / f"{name}.steps").read_text()
        return [int(token) for token in re.findall(r"^token (\d+): step \d+$", text, re.M)]


@contextmanager
def workers_of(cluster: Cluster) -> Iterator[Workers]:
    with ExitStack() as stack:
        yield Workers(cluster, stack)


def ask(cluster: Cluster, method: str, **fields: object) -> Any:
    with grpc.insecure_channel(cluster.nodes[cluster.wait_for_leader()].endpoint) as channel:
        call = getattr(lockd_pb2_grpc.LockServiceStub(channel), method)
        return call(getattr(pb, f"{method}Request")(**fields), timeout=TIMEOUT_S)


# -- faults. Each lasts until `outlast_ttl` returns, and then leaves a healthy cluster.

Fault = Callable[[Cluster, Callable[[], None]], None]


def restart_all(cluster: Cluster, outlast_ttl: Callable[[], None]) -> None:
    for node in cluster.nodes:
        assert cluster.stop(node) == [0]
        cluster.start(node)
        cluster.wait_until_healthy()
    outlast_ttl()


def kill(role: str, cluster: Cluster, outlast_ttl: Callable[[], None]) -> None:
    node = node_in(role, cluster)
    cluster.kill(node)
    outlast_ttl()
    cluster.start(node)


def freeze(role: str, cluster: Cluster, outlast_ttl: Callable[[], None]) -> None:
    with cluster.paused(node_in(role, cluster)):
        outlast_ttl()


def node_in(role: str, cluster: Cluster) -> int:
    leader = cluster.wait_for_leader()
    return leader if role == "leader" else cluster.others(leader)[0]


FAULTS: dict[str, Fault] = {"rolling restart": restart_all, "frozen leader": partial(freeze, "leader")}
if os.environ.get("ALL_NODE_FAULTS"):
    FAULTS["frozen follower"] = partial(freeze, "follower")
    FAULTS |= {f"killed {role}": partial(kill, role) for role in ("leader", "follower")}


@pytest.mark.parametrize("fault", FAULTS)
def test_examples_keep_their_locks_and_take_turns_while_nodes_fail(tmp_path: Path, fault: str):
    """Each language holds a lock that is named after it, and a program in each language waits for both locks."""
    with running(tmp_path) as cluster, workers_of(cluster) as workers:
        for name in PROGRAMS:
            workers.start(name, name, HOLDER_STEPS)
        eventually(lambda: all(map(workers.tokens, PROGRAMS)))
        for name in PROGRAMS:
            for language in PROGRAMS:
                workers.start(language, name, WAITER_STEPS)
        eventually(lambda: sum(status.waiters for status in cluster.statuses().values()) == 4 * len(cluster.nodes))
        goals = {name: min(len(workers.tokens(name)) + TTL_STEPS, HOLDER_STEPS) for name in PROGRAMS}

        def outlast_ttl() -> None:
            eventually(lambda: all(len(workers.tokens(name)) >= goal for name, goal in goals.items()))

        FAULTS[fault](cluster, outlast_ttl)
        for process in workers.processes:
            _, errors = process.communicate(timeout=TIMEOUT_S)
            assert process.returncode == 0, errors
        cluster.wait_until_healthy()
        for name in PROGRAMS:
            tokens = workers.tokens(name)
            assert tokens == sorted(tokens)
            assert [len(list(steps)) for _, steps in groupby(tokens)] == [HOLDER_STEPS, WAITER_STEPS, WAITER_STEPS]
            state = ask(cluster, "Get", name=name)
            assert (list(state.holders), list(state.waiters)) == ([], [])
            assert {entry.end for entry in ask(cluster, "History", name=name).entries} == {pb.EVENT_RELEASED}


@contextmanager
def running_on_three_hosts(folder: Path, *shared_names: str) -> Iterator[Cluster]:
    """Starts a cluster with TLS in which each certificate names its own host, as those of `lockd certs init` do."""
    cluster = Cluster(folder, tls="none", host="127.0.0.1{id}")
    for node in cluster.nodes.values():
        cluster.secured.authority.node(node.id, node.host, *shared_names)
    with cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


@pytest.mark.linux
def test_examples_keep_their_locks_and_places_with_tls_when_the_first_node_stops(tmp_path: Path):
    with running_on_three_hosts(tmp_path) as cluster, workers_of(cluster) as workers, cluster.client() as client:
        for name in PROGRAMS:
            workers.start(name, name, 1_000_000)
        eventually(lambda: all(map(workers.tokens, PROGRAMS)))
        for name in PROGRAMS:
            workers.start(name, name, WAITER_STEPS)
        eventually(lambda: all(client.get(name).waiters for name in PROGRAMS))
        cluster.stop(1)
        goal = max(len(workers.tokens(name)) for name in PROGRAMS) + HOLDER_STEPS
        eventually(lambda: all(len(workers.tokens(name)) >= goal for name in PROGRAMS))
        for name in PROGRAMS:
            state = client.get(name)
            assert {holder.token for holder in state.holders} == set(workers.tokens(name))
            assert state.waiters_count == 1
            assert not any(entry.end for entry in client.history(name).entries)


@pytest.mark.linux
def test_one_channel_with_the_service_config_outlives_a_node_if_the_certificates_share_a_name(tmp_path: Path):
    options = [
        ("grpc.service_config", (EXAMPLES / "service_config.json").read_text()),
        ("grpc.ssl_target_name_override", "lockd.internal"),
    ]
    with running_on_three_hosts(tmp_path, "lockd.internal") as cluster:
        credentials = grpc.ssl_channel_credentials(cluster.secured.authority.ca.read_bytes())
        call = {"metadata": [("authorization", f"Bearer {cluster.secured.secret('admin')}")], "timeout": TIMEOUT_S}
        with grpc.secure_channel(f"ipv4:{','.join(cluster.endpoints())}", credentials, options) as channel:
            locks = lockd_pb2_grpc.LockServiceStub(channel)
            token = locks.Lock(pb.LockRequest(name="import", ttl_ms=3_600_000), **call).token
            cluster.stop(1)
            cluster.wait_for_leader()
            for _ in cluster.nodes:
                assert locks.Renew(pb.RenewRequest(token=token, ttl_ms=3_600_000), **call).outcome == pb.RENEWED


@pytest.mark.parametrize("language", PROGRAMS)
def test_example_passes_over_an_address_that_is_not_in_the_certificate(tmp_path: Path, language: str):
    """The second address is a host name, and the node also requires a client certificate."""
    with Cluster(tmp_path, 1, host="localhost", tls="required") as cluster, workers_of(cluster) as workers:
        cluster.secured.authority.node(1, "localhost")
        cluster.start()
        cluster.wait_until_healthy()
        by_address = f"127.0.0.1:{cluster.nodes[1].port}"
        workers.addresses = f"{by_address},{workers.addresses}"
        process = workers.start(language, "import", 1)
        _, errors = process.communicate(timeout=TIMEOUT_S)
        assert process.returncode == 0, errors
        assert f"{by_address} failed, retrying: " in errors
        assert "Warning" not in errors


def test_examples_report_a_missing_access_token_without_a_traceback(tmp_path: Path):
    with running(tmp_path, 1, tls="none") as cluster, workers_of(cluster) as workers:
        del workers.environment["LOCKD_TOKEN_FILE"]
        for language in PROGRAMS:
            process = workers.start(language, "import", 1)
            _, errors = process.communicate(timeout=TIMEOUT_S)
            assert process.returncode == 1
            assert errors.splitlines()[-1].startswith("UNAUTHENTICATED: ")


def test_examples_stop_working_when_their_locks_are_broken(tmp_path: Path):
    with running(tmp_path, 1) as cluster, workers_of(cluster) as workers:
        processes = {name: workers.start(name, name, 1_000_000) for name in PROGRAMS}
        for name in PROGRAMS:
            token = eventually(partial(workers.tokens, name))[0]
            ask(cluster, "Unlock", token=token, force=True)
        for name, process in processes.items():
            _, errors = process.communicate(timeout=TIMEOUT_S)
            assert process.returncode == 1
            assert errors.endswith(f"{name} was lost\n")


class BrokenAfterRenewal(lockd_pb2_grpc.LockServiceServicer):
    """Answers as a cluster does if someone breaks the lock between its last renewal and its release."""

    def IsLocked(self, request, context):
        return pb.IsLockedResponse()

    def Lock(self, request, context):
        return pb.LockResponse(outcome=pb.GRANTED, acquired=True, token=1)

    def Renew(self, request, context):
        return pb.RenewResponse(outcome=pb.RENEWED, lease_remaining_ms=3_600_000)

    def Unlock(self, request, context):
        return pb.UnlockResponse(outcome=pb.NOT_HELD)


@pytest.mark.parametrize("language", PROGRAMS)
def test_example_fails_if_its_lock_was_broken_after_the_last_renewal(language: str):
    server = grpc.server(ThreadPoolExecutor(2))
    lockd_pb2_grpc.add_LockServiceServicer_to_server(BrokenAfterRenewal(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        command = [*PROGRAMS[language], f"127.0.0.1:{port}", "import", "1"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    finally:
        server.stop(None).wait()
    assert (result.returncode, result.stdout) == (1, "token 1: step 1\n")
    assert result.stderr.endswith("import was lost\n")


def test_python_code_in_the_guide_is_part_of_the_example():
    guide = (ROOT / "docs" / "clients/grpc.md").read_text()
    (excerpt,) = re.findall(r"^```python\n(.*?)^```$", guide, re.M | re.S)
    assert excerpt in (EXAMPLES / "python" / "lock.py").read_text()


def test_node_example_passes_eslint():
    subprocess.run(["npm", "run", "--silent", "lint"], cwd=EXAMPLES / "node", check=True, timeout=TIMEOUT_S)
