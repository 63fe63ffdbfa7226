"""Monitors a node while it is fuzzed: another client's calls, and the node's memory, log and exit code."""

import json
import statistics
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc
import psutil

from lockd_client import LockdClient
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.support.cluster import Cluster
from tests.support.load import Load
from tests.support.tally import Tally

DEADLINE_S, ATTEMPT_S = 10.0, 2.5
"""How long one of the sentinel's calls may take in total, and how long each attempt may take."""

GROWTH_MAX = 48 * 1024 * 1024
"""The number of bytes by which a node's memory may grow after the warm-up."""

RECORD_KEEP_S = 310.0
"""How long a node keeps records of requests. Until then, a node that serves many requests grows."""

FAULTS = ("Traceback", "INTERNAL", "a call failed", "a stream failed", "an operation failed", "peer task failed")
PLAIN_LINES_MAX = 200
"""How many lines other libraries may write to the log. With more, a client could fill the disk."""


@dataclass(frozen=True)
class Target:
    """A node to fuzz, with the access token and the CA certificate that it may require."""

    endpoint: str
    token: str = ""
    ca: Path | None = None

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        return (("authorization", f"Bearer {self.token}"),) if self.token else ()

    def credentials(self) -> grpc.ChannelCredentials:
        assert self.ca is not None
        return grpc.ssl_channel_credentials(self.ca.read_bytes())

    def channel(self, *options: tuple[str, Any]) -> grpc.Channel:
        """Opens a channel with a TCP connection of its own."""
        own = [("grpc.use_local_subchannel_pool", 1), *options]
        if self.ca:
            return grpc.secure_channel(self.endpoint, self.credentials(), own)
        return grpc.insecure_channel(self.endpoint, own)

    def aio_channel(self, *options: tuple[str, Any]) -> grpc.aio.Channel:
        own = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1), *options]
        if self.ca:
            return grpc.aio.secure_channel(self.endpoint, self.credentials(), own)
        return grpc.aio.insecure_channel(self.endpoint, own)


@dataclass
class Findings:
    """Collects the problems that a fuzzing run finds, and the steps that led to them."""

    surface: str
    seed: int
    folder: Path
    steps: deque[dict[str, Any]] = field(default_factory=lambda: deque(maxlen=400))
    found: list[str] = field(default_factory=list)

    def note(self, step: dict[str, Any]) -> None:
        self.steps.append(step)

    def add(self, what: str, step: dict[str, Any] | None = None) -> None:
        """Reports a finding, and saves the `step` that caused it. If that is unknown, the most recent steps are
        saved.
        """
        if len(self.found) >= 50:
            return
        self.found.append(what)
        self.folder.mkdir(parents=True, exist_ok=True)
        file = self.folder / f"{self.surface}-{self.seed}-{len(self.found)}.jsonl"
        steps = [step] if step else list(self.steps)
        file.write_text("".join(json.dumps(each) + "\n" for each in steps))
        print(f"FOUND by seed {self.seed}: {what}\n  its steps: {file}", flush=True)


class Sentinel:
    """A well-behaved client of the fuzzed node, which must not notice the fuzzing.

    Its load takes, reads and releases one lock over and over, and it holds a second lock until the end. It uses raw
    gRPC stubs, because the client library would retry errors that are findings here.

    If `patient` is true, a refused call is no finding but is retried, in turn on the `others`, as elections require.
    """

    def __init__(self, target: Target, findings: Findings, *, others: Sequence[Target] = (), patient: bool = False):
        self._findings, self._patient = findings, patient
        self._channels = [each.channel() for each in (target, *others)]
        self._stubs = [lockd_pb2_grpc.LockServiceStub(channel) for channel in self._channels]
        self._metadata = target.metadata
        self._closed = threading.Event()
        self.latencies: list[float] = []
        """How long each call took, in seconds."""
        self.retries = 0
        self._last_token = 0
        for _ in range(4):  # The fuzzer names the lowest tokens and sessions, so they must not be in use.
            burnt = self._ask("Lock", pb.LockRequest(name="sentinel/first", ttl_ms=60_000))
            self._ask("Unlock", pb.UnlockRequest(token=burnt.token))
        self.held: int = self._ask("Lock", pb.LockRequest(name="sentinel/held", owner="sentinel")).token

    def load(self) -> Load:
        """Returns the sentinel's load, which reports every failed round as a finding."""
        return Load({"sentinel": self._round}, on_failure=self._findings.add)

    def close(self) -> None:
        self._closed.set()
        for channel in self._channels:
            channel.close()

    def check_held(self) -> None:
        try:
            state = self._ask("Get", pb.GetRequest(name="sentinel/held"))
        except grpc.RpcError as error:
            self._findings.add(f"in the end another client was answered {error!r}")
            return
        if [holder.token for holder in state.holders] != [self.held]:
            self._findings.add(f"the lock that was held all the time is now {state}")

    def percentiles(self) -> tuple[float, float]:
        """Returns the median and the 99th percentile of the latencies, in milliseconds."""
        if len(self.latencies) < 2:
            return 0.0, 0.0
        cuts = statistics.quantiles(self.latencies, n=100)
        return 1000 * cuts[49], 1000 * cuts[98]

    def _ask(self, method: str, request: Any) -> Any:
        """Makes a call as the client library does: if no answer comes, it repeats the call with the same request id.

        If many calls begin at once, one may never reach a handler (seen with grpcio 1.85.3, on asyncio and on uvloop).
        It is answered when it is repeated.
        """
        begun = time.monotonic()
        give_up = begun + (6 * DEADLINE_S if self._patient else DEADLINE_S)
        while True:
            stub = self._stubs[self.retries % len(self._stubs)]
            try:
                answer = getattr(stub, method)(request, timeout=ATTEMPT_S, metadata=self._metadata)
            except grpc.RpcError as error:
                in_vain = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                if not (self._patient or in_vain) or time.monotonic() > give_up:
                    raise
                self.retries += 1
                self._closed.wait(0.05)
            else:
                self.latencies.append(time.monotonic() - begun)
                return answer

    def _round(self, _: Tally) -> None:
        id = pb.RequestId(id=b"sentinel %d" % time.monotonic_ns(), not_after_ms=2**60)
        lock = self._ask("Lock", pb.LockRequest(name="sentinel/turn", ttl_ms=60_000, request=id, wait_ms=5_000))
        assert lock.acquired, f"Lock returned {lock}"
        assert lock.token > self._last_token, f"Lock returned {lock} after token {self._last_token}"
        self._last_token = lock.token
        seen = self._ask("IsLocked", pb.IsLockedRequest(name="sentinel/turn"))
        id = pb.RequestId(id=b"unlock %d" % time.monotonic_ns(), not_after_ms=2**60)
        unlock = self._ask("Unlock", pb.UnlockRequest(token=lock.token, request=id))
        assert [holder.token for holder in seen.holders] == [lock.token], f"IsLocked returned {seen} for {lock.token}"
        assert unlock.released, f"Unlock of {lock.token} returned {unlock}"
        self._closed.wait(0.002)


class ConnectedSentinel(Sentinel):
    """A sentinel for floods of calls, which make every new call wait in gRPC's queue.

    Its load uses the Python client, whose stream is already open, and must also keep a lock with a short TTL renewed.
    After the flood, its unary calls may wait until the queue has drained.
    """

    def __init__(self, target: Target, findings: Findings) -> None:
        super().__init__(target, findings, patient=True)
        self._client = LockdClient(target.endpoint, timeout=DEADLINE_S)
        self._renewed = self._client.lock("sentinel/renewed", ttl=DEADLINE_S)
        self._renewed.acquire()

    def close(self) -> None:
        self._client.close()
        super().close()

    def _round(self, _: Tally) -> None:
        begun = time.monotonic()
        with self._client.lock("sentinel/turn", ttl=60):
            self.latencies.append(time.monotonic() - begun)
        self._renewed.check()
        self._closed.wait(0.002)


class Memory:
    """Measures the resident memory of a process twice a second."""

    def __init__(self, pid: int) -> None:
        self._process = psutil.Process(pid)
        self._stop = threading.Event()
        self.samples: list[tuple[float, int]] = []
        self.descriptors_most = 0
        self._thread = threading.Thread(target=self._run, name="memory")
        self._thread.start()

    def _run(self) -> None:
        begun = time.monotonic()
        while not self._stop.is_set():
            try:
                self.samples.append((time.monotonic() - begun, self._process.memory_info().rss))
                self.descriptors_most = max(self.descriptors_most, self._process.num_fds())
            except psutil.NoSuchProcess:
                return
            self._stop.wait(0.5)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def growth(self) -> int:
        """Returns how many bytes the memory has grown since the warm-up.

        The warm-up is a third of the run. It extends to the time for which request records are kept, up to 60 % of the
        run.
        """
        seconds = self.samples[-1][0]
        warm_up = max(seconds / 3, min(RECORD_KEEP_S, 0.6 * seconds))
        early = [rss for at, rss in self.samples if at <= warm_up] or [
            self.samples[0][1]
        ]  # A replay can be very short.
        return self.samples[-1][1] - max(early)

    def __str__(self) -> str:
        sizes = [rss >> 20 for _, rss in self.samples]
        return f"RSS {sizes[0]} first, {sizes[-1]} last, {max(sizes)} most MiB; {self.descriptors_most} descriptors"


def check_log(cluster: Cluster, id: int, findings: Findings, liar: int | None = None) -> None:
    """Reports the errors in a node's log. A problem with the node `liar` is a correct diagnosis, and no finding."""
    plain_lines, reported = 0, set()
    for line in cluster.nodes[id].log_lines():
        if liar and "problem" in line and line.get("node") == liar:
            continue
        text = json.dumps(line)
        is_fault = line.get("level") in ("error", "critical") or any(fault in text for fault in FAULTS)
        if is_fault and line["event"] not in reported:
            reported.add(line["event"])
            findings.add(f"node {id} logged {text[:2000]}")
        plain_lines += len(line) == 1
    if plain_lines > PLAIN_LINES_MAX:
        findings.add(f"node {id} logged {plain_lines} lines that are no JSON, such as {_first_plain_line(cluster, id)}")


def _first_plain_line(cluster: Cluster, id: int) -> str:
    return next(str(line["event"]) for line in cluster.nodes[id].log_lines() if len(line) == 1)


def check_end(cluster: Cluster, ids: Sequence[int], findings: Findings, liar: int | None = None) -> None:
    """Stops these nodes gracefully, and checks their exit codes and their logs."""
    for id in ids:
        if not cluster.nodes[id].is_running:
            findings.add(f"node {id} ended by itself: {cluster.nodes[id].process.poll()}")  # type: ignore[union-attr]
    codes = cluster.stop(*(id for id in ids if cluster.nodes[id].is_running))
    if any(codes):
        findings.add(f"the nodes stopped with {codes}")
    for id in ids:
        check_log(cluster, id, findings, liar)
