"""Runs a cluster of real `lockd serve` processes on free loopback ports, with all files in one folder.

Tests stop, kill, pause and restart nodes by ID. Leaving the `with` block kills every process, and adds the end of each
node's log to any exception.
"""

import contextlib
import json
import os
import resource
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from lockd_client import LockdClient, LockdError, Status
from tests.support import forking
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

ROOT = Path(__file__).resolve().parents[2]

NODE_MODULES = ("lockd.cli.commands.serve", "lockd.daemon.node")

GO_PEER_PORT_OFFSET = 10_000

STATUS_WITHIN_S = 0.5
HEALTH_POLL_S = 0.1  # Each check calls every node, which takes CPU time from those that are still starting.
LEADER_POLL_S = 0.05
LOG_LINES = 25
ELECTIONS_MAX = 20  # A node has an even chance in each election. If it loses this many, it is not campaigning.


@dataclass(eq=False)
class Node:
    """The addresses, files and process of one cluster member."""

    id: int
    host: str
    port: int
    peer_port: int
    data: Path
    log: Path
    process: subprocess.Popen[bytes] | None = None
    """The node's latest process, which may have ended."""
    paused: bool = False
    codes: list[int] = field(default_factory=list)
    """The exit codes of the node's earlier processes."""
    options: list[str] = field(default_factory=list)
    """Further options of `lockd serve` for this node alone."""

    @property
    def endpoint(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def send(self, number: signal.Signals) -> None:
        os.kill(self.pid, number)

    def log_lines(self) -> list[dict[str, Any]]:
        """Returns the parsed log lines of all the node's runs. A line that is not JSON becomes `{"event": line}`."""
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        return [json.loads(line) if line.startswith("{") and line.endswith("}") else {"event": line} for line in lines]

    def log_events(self, event: str) -> list[dict[str, Any]]:
        """Returns the log lines whose event starts with this text."""
        return [line for line in self.log_lines() if str(line["event"]).startswith(event)]


class ClusterSecrets:
    """Creates a cluster's certificates and secrets in a folder, under the names that `lockd certs init` uses.

    `grants` is the `auth` section of cluster.yml. Each token in it that has no `sha256` gets a secret in a file.
    """

    def __init__(self, folder: Path, ids: Sequence[int], client_certificates: str, grants: Mapping[str, Any]) -> None:
        self.folder, self.client_certificates = folder, client_certificates
        self.authority = CertificateAuthority(folder, "the cluster's")
        for id in ids:
            self.authority.node(id, days=DAYS)
        self.peer_secret = self.write("peer.secret", secrets.token_hex(16))
        declared = [token if "sha256" in token else self._with_file(token) for token in grants.get("tokens", ())]
        self.auth = {**grants, "tokens": declared}

    def _with_file(self, token: Mapping[str, Any]) -> dict[str, Any]:
        self.write(f"{token['name']}.token", new_secret())
        return {**token, "file": f"pki/{token['name']}.token"}

    def write(self, name: str, text: str) -> Path:
        """Replaces a file in the folder atomically, because a node or a client may be reading it."""
        new = self.folder / f"{name}.new"  # Benchmarks run this beside an old client, so it uses no code of lockd.
        new.touch(0o600)
        new.write_text(f"{text}\n")
        return new.replace(self.folder / name)

    def secret(self, token: str) -> str:
        return (self.folder / f"{token}.token").read_text().strip()

    def sections(self) -> dict[str, Any]:
        """Returns the security settings for a cluster.yml in the parent of the folder."""
        files = {"ca": "pki/ca.crt", "cert": "pki/node-{id}.crt", "key": "pki/node-{id}.key"}
        return {
            "peer_secret_file": "pki/peer.secret",
            "tls": {**files, "client_certificates": self.client_certificates},
            "auth": self.auth,
        }

    def credentials(self, token: str = "admin", certificate: str = "operator") -> dict[str, Any]:
        """Returns the keyword arguments of LockdClient for a named token, with a client certificate if one is
        required.
        """
        arguments: dict[str, Any] = {"cacert": self.authority.ca, "token_file": self.folder / f"{token}.token"}
        if self.client_certificates == "required":
            cert, key = self.folder / f"client-{certificate}.crt", self.folder / f"client-{certificate}.key"
            if not cert.exists():
                self.authority.client(certificate, days=DAYS)
            arguments.update(cert=cert, key=key)
        return arguments


def new_secret() -> str:
    return "lockd_" + secrets.token_urlsafe(32)


DAYS = 90.0
"""The validity of certificates, which is long enough that no node warns of their expiry."""

GRANTS: Mapping[str, Any] = {
    "tokens": (
        {"name": "admin", "role": "admin"},
        {"name": "ci", "role": "lock", "prefixes": ["ci/"]},
        {"name": "dashboard", "role": "read"},
    )
}


class Cluster:
    """Configures `size` nodes with IDs from 1, and controls their processes. No node runs until `start()` is called.

    `form` is "yaml" for cluster.yml, or "go" for the Go lockd's JSON file. `settings` are further fields of
    cluster.yml, and `options` are passed to each `lockd serve`. In `host`, `{id}` stands for the node's ID.

    `under` returns the wrapper command for a node ID. The wrapper must turn into the node's process, as `env` and
    `strace -D` do.

    `tls` turns on TLS and the access tokens in `auth`. Its value is that of `client_certificates`: "none" or
    "required".
    """

    def __init__(
        self,
        folder: Path,
        size: int = 3,
        *,
        host: str = "127.0.0.1",
        form: str = "yaml",
        settings: Mapping[str, object] | None = None,
        under: Callable[[int], list[str]] = lambda _: [],
        tls: str | None = None,
        auth: Mapping[str, Any] = GRANTS,
        options: Sequence[str] = (),
    ) -> None:
        self.folder, self._under, self._options = folder, under, options
        folder.mkdir(parents=True, exist_ok=True)
        self._secured = ClusterSecrets(folder / "pki", range(1, size + 1), tls, auth) if tls else None
        self.nodes: dict[int, Node] = {}
        for id in range(1, size + 1):
            port = free_port(beside=GO_PEER_PORT_OFFSET)
            peer_port = port + GO_PEER_PORT_OFFSET if form == "go" else free_port()
            self.nodes[id] = Node(
                id, host.format(id=id), port, peer_port, folder / f"data{id}", folder / f"node{id}.log"
            )
        self.file = folder / ("cluster.json" if form == "go" else "cluster.yml")
        self.settings = {**(self._secured.sections() if self._secured else {}), **(settings or {})}
        self.write_file(self.file, form)
        self._asking = self.client(timeout=STATUS_WITHIN_S)

    @property
    def secured(self) -> ClusterSecrets:
        """The certificates and secrets of the cluster, which must have TLS."""
        assert self._secured is not None
        return self._secured

    def write_file(self, file: Path, form: str = "yaml") -> None:
        """Writes a cluster file with the current nodes and settings."""
        file.write_text(self._go_form() if form == "go" else self._yaml_form(self.settings))
        if "peer_secret" in self.settings:
            file.chmod(0o600)

    def _go_form(self) -> str:
        return json.dumps({str(node.id): node.endpoint for node in self.nodes.values()})

    def _yaml_form(self, settings: Mapping[str, object]) -> str:
        nodes = [
            {"id": node.id, "host": node.host, "port": node.port, "peer_port": node.peer_port}
            for node in self.nodes.values()
        ]
        return json.dumps({"nodes": nodes, **settings}, indent=2)  # JSON is valid YAML.

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            error.add_note(self.logs())
        self._asking.close()
        for node in self.nodes.values():
            self._end(node)

    # ---- processes

    def command(self, id: int) -> list[str]:
        node = self.nodes[id]
        serve = ["serve", "--cluster", str(self.file), "--id", str(id), "--data-dir", str(node.data)]
        return [sys.executable, "-m", "lockd", *serve, *self._options, *node.options]

    def environment(self) -> dict[str, str]:
        """Returns an environment without the user's lockd settings, in which nodes keep their peer secret in the
        cluster's folder.
        """
        kept = {name: value for name, value in os.environ.items() if not name.startswith("LOCKD_")}
        return {**kept, "XDG_STATE_HOME": str(self.folder / "home"), "XDG_DATA_HOME": str(self.folder / "home")}

    def client_environments(self, count: int, endpoints: Sequence[str] = ()) -> list[dict[str, str]]:
        """Returns the environments for `count` client processes. Each lists the endpoints from a different start."""
        endpoints = endpoints or self.endpoints()
        credentials = self._secured.credentials() if self._secured else {}
        common = self.environment() | {f"LOCKD_{name.upper()}": str(file) for name, file in credentials.items()}
        rotated = (",".join([*endpoints[start:], *endpoints[:start]]) for start in range(count))
        return [common | {"LOCKD_ENDPOINTS": each, "LOCKD_CONFIG": os.devnull} for each in rotated]

    def start(self, *ids: int) -> None:
        """Starts these nodes, or all of them, and returns without waiting for them."""
        for id in ids or self.nodes:
            node = self.nodes[id]
            assert not node.is_running, f"node {id} runs already"
            with node.log.open("ab") as log:
                # In a session of its own, the node does not get the test's Ctrl-C.
                node.process = self._launch(id, stdout=log, stderr=log, start_new_session=True)

    def run_until_exit(self, id: int, *options: str) -> subprocess.CompletedProcess[str]:
        """Runs a node that is expected to refuse to start. Its output is returned instead of being added to its log."""
        with self._launch(id, *options, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                stdout, stderr = process.communicate(timeout=TIMEOUT_S)
            finally:
                process.kill()
        return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)

    def _launch(self, id: int, *options: str, **how: Any) -> subprocess.Popen[Any]:
        """Starts a node's process. It is forked if it has no wrapper, or one that only chooses a release's code."""
        wrapper, environment = self._under(id), self.environment()
        family = id % 2  # Replicas must agree although their hash seeds differ.
        if len(wrapper) > 1 and wrapper[0] == "env" and all(word.startswith("PYTHON") for word in wrapper[1:]):
            environment |= dict(word.split("=", 1) for word in wrapper[1:])
            paths = [environment.get("PYTHONPATH"), str(ROOT)]  # The fork server is part of today's tests.
            environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
            wrapper, family = [], 0
        command = [*wrapper, *self.command(id), *options]
        return forking.start(
            command, NODE_MODULES, family=family, stdin=subprocess.DEVNULL, cwd=ROOT, env=environment, **how
        )

    def kill(self, *ids: int, with_signal: int = signal.SIGKILL) -> list[int]:
        """Sends a signal to these nodes, waits until they have ended, and returns their exit codes."""
        for id in ids:
            self.nodes[id].process.send_signal(with_signal)  # type: ignore[union-attr]  # it was started
        return [self.wait_for_exit(id) for id in ids]

    def stop(self, *ids: int) -> list[int]:
        """Stops these nodes gracefully with SIGTERM, and returns their exit codes."""
        return self.kill(*ids, with_signal=signal.SIGTERM)

    def wait_for_exit(self, id: int) -> int:
        node = self.nodes[id]
        assert node.process is not None
        code = node.process.wait(TIMEOUT_S)
        node.codes.append(code)
        return code

    @contextlib.contextmanager
    def paused(self, id: int) -> Iterator[None]:
        """Suspends a node with SIGSTOP for the duration of the block, as if its machine had stalled."""
        node = self.nodes[id]
        os.kill(node.pid, signal.SIGSTOP)
        node.paused = True
        try:
            yield
        finally:
            os.kill(node.pid, signal.SIGCONT)
            node.paused = False

    def fill_disk(self, id: int, room: int) -> None:
        """Simulates a full disk: the node's writes fail once its store's log has grown by `room` bytes."""
        log = max((self.nodes[id].data / "store").glob("*.log"))  # There are briefly two while LevelDB rotates its log.
        limit = log.stat().st_size + room
        resource.prlimit(self.nodes[id].pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))

    def empty_data_directory(self, id: int) -> None:
        assert not self.nodes[id].is_running
        shutil.rmtree(self.nodes[id].data)

    def _end(self, node: Node) -> None:
        if node.is_running:
            os.kill(node.pid, signal.SIGCONT)
            os.kill(node.pid, signal.SIGKILL)
        if node.process is not None:
            node.process.wait()

    # ---- status and logs

    def endpoints(self, *ids: int) -> list[str]:
        """Returns the client addresses of these nodes in the given order, or those of all nodes."""
        return [self.nodes[id].endpoint for id in ids or self.nodes]

    def client(self, *ids: int, timeout: float = 10.0, token: str = "admin") -> LockdClient:
        """Returns a new client of these nodes, or of all. On a cluster with TLS it uses the access token named
        `token`.
        """
        credentials = self._secured.credentials(token) if self._secured else {}
        return LockdClient(endpoints=self.endpoints(*ids), timeout=timeout, **credentials)

    def status(self, id: int) -> Status | None:
        """Returns the node's status, or None if the node does not answer."""
        node = self.nodes[id]
        if not node.is_running or node.paused:
            return None
        for _ in range(2):  # A timeout is retried once, because a stall of the machine may have caused it.
            began = time.monotonic()
            try:
                return self._asking.status(node.endpoint)
            except LockdError:
                if time.monotonic() - began < STATUS_WITHIN_S:
                    break
        return None

    def statuses(self, ids: Sequence[int] = ()) -> dict[int, Status]:
        found = {id: self.status(id) for id in ids or self.nodes}
        return {id: status for id, status in found.items() if status is not None}

    def leader(self, ids: Sequence[int] = ()) -> int | None:
        """Returns the ID of the node that reports itself as the established leader in the highest term, if any."""
        leading = [
            (status.term, id)
            for id, status in self.statuses(ids).items()
            if status.role == "leader" and status.leader_id == id
        ]
        return max(leading)[1] if leading else None

    def wait_for_leader(self, *ids: int, every_s: float = LEADER_POLL_S) -> int:
        """Waits until one of these nodes, or of all, is the leader, and returns its ID. Other nodes are not asked."""
        leader = eventually(lambda: self.leader(ids), every_s=every_s)
        assert leader is not None
        return leader

    def wait_until_healthy(self, *, every_s: float = HEALTH_POLL_S) -> int:
        """Waits until every node has joined, is connected to its peers and knows the same leader, and returns that
        leader's ID.
        """

        def leaders() -> int | None:
            ended = [id for id, node in self.nodes.items() if not node.is_running]
            assert not ended, f"nodes {ended} ended by themselves"
            known = self.statuses()
            if any(status.role == "joining" for status in known.values()):
                return None
            one = {status.leader_id for status in known.values()}
            linked = all(peer.connected for status in known.values() for peer in status.peers)
            return one.pop() if len(known) == len(self.nodes) and len(one) == 1 and linked else None

        leader = eventually(leaders, every_s=every_s)
        assert leader is not None
        return leader

    def make_leader(self, id: int) -> None:
        """Makes a node the leader, by pausing each other leader in turn until the node wins an election."""
        for _ in range(ELECTIONS_MAX):
            leader = self.wait_until_healthy()
            if leader == id:
                return
            with self.paused(leader):
                self.wait_for_leader(*self.others(leader))
        raise AssertionError(f"node {id} was never elected")

    def wait_until_applied(self, id: int, index: int) -> None:
        def applied() -> bool:
            status = self.status(id)
            return status is not None and status.applied_index >= index

        eventually(applied)

    def wait_until_caught_up(self) -> None:
        """Waits until every node that answers has applied all that is committed now. A node's status is local, so a
        follower's may not yet show a call that the leader has acknowledged.
        """
        known = self.statuses()
        for id in known:
            self.wait_until_applied(id, max(status.commit_index for status in known.values()))

    def wait_for_log(self, id: int, event: str, *, after: int = 0) -> dict[str, Any]:
        """Waits for a log line whose event starts with this text, and returns it. The first `after` matches are
        skipped.
        """

        def line() -> dict[str, Any] | None:
            return next((each for each in self.nodes[id].log_events(event)[after:]), None)

        found = eventually(line)
        assert found is not None
        return found

    def others(self, id: int) -> list[int]:
        return [other for other in self.nodes if other != id]

    def logs(self) -> str:
        """Returns the last lines of every node's log, for a failure report."""
        parts = []
        for node in self.nodes.values():
            lines = node.log.read_text(errors="replace").splitlines() if node.log.exists() else ["(never started)"]
            parts += [f"---- node {node.id}, exit codes {node.codes}, the end of its log:", *lines[-LOG_LINES:]]
        return "\n".join(parts)


@contextlib.contextmanager
def running(folder: Path, size: int = 3, **options: Any) -> Iterator[Cluster]:
    """Starts a cluster, and yields it once every node knows the leader. The options are those of `Cluster`."""
    with Cluster(folder, size, **options) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster
