"""Runs the clients of each group of locks and the programs with lock objects, each in a thread of its own."""

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from random import Random
from typing import Any

from tests.integration.raw import Raw
from tests.suites.faults.network import Network
from tests.suites.linearizability import turns
from tests.suites.linearizability.busy_holders import BusyProcess
from tests.suites.linearizability.client import Client
from tests.suites.linearizability.health import Conditions, SlowSpan, Span
from tests.suites.linearizability.history import Belief, Call
from tests.suites.linearizability.library_client import LibraryClient
from tests.suites.linearizability.lock_objects import (
    BUSY,
    COMPUTING,
    COMPUTING_AT_ONE_NODE,
    CUT_OFF,
    LASTING,
    Habit,
    Program,
)
from tests.suites.linearizability.stub_client import StubClient
from tests.suites.linearizability.turns import LEASES, OBJECTS, TRIES, WAITS
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.proxy import Proxy

THREADS_MAX = 64
STALL_POLL_S = 0.05

QUICK_RECONNECTS = (("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 200))
"""With these options, calls reach a restarted node while it is still catching up."""


class Workload:
    """Controls the clients of one run."""

    def __init__(self, nodes: Mapping[int, Raw], endpoints: Mapping[int, str], seed: int) -> None:
        self.began = time.monotonic()
        self.pool = ThreadPoolExecutor(THREADS_MAX)
        self.clients: list[Client] = []
        self.writers: list[Client] = []
        """The clients that never wait, and that move to another node when theirs fails."""
        self._probes: list[Client] = []
        self._programs: list[Program | BusyProcess] = []
        self._stalls: list[Span] = []
        self._slow: list[SlowSpan] = []
        self._nodes = nodes
        self._endpoints = endpoints
        self._seed = seed
        self._futures: list[Future[None]] = []
        self._program_futures: list[Future[None]] = []
        self._is_finishing = False

    def stub_client(self, group: str, *ids: int) -> StubClient:
        """Returns a new client of these nodes, or of all. Its calls join the group's history."""
        name = f"s{len(self.clients)}"
        client = StubClient(
            name, group, {id: self._nodes[id] for id in ids or self._nodes}, self._rng(name), self.began
        )
        self.clients.append(client)
        return client

    def library_client(self, group: str, *ids: int) -> Client:
        """Does what `stub_client` does, for a client that uses the library's streams."""
        name = f"l{len(self.clients)}"
        endpoints = [self._endpoints[id] for id in ids or self._nodes]
        client = LibraryClient(name, group, endpoints, self._rng(name), self.began)
        self.clients.append(client)
        return client

    def start(self, proxies: Sequence[Proxy]) -> None:
        """Starts all clients. The two proxies are for the programs that get cut off."""
        self._futures.append(self.pool.submit(self._watch_for_stalls))
        self._start_tries()
        self._start_waits()
        self._start_leases()
        self._start_lock_objects(proxies)

    def _start_tries(self) -> None:
        self.writers += [self.stub_client(TRIES) for _ in range(4)] + [self.library_client(TRIES) for _ in range(2)]
        self._probes += [self.stub_client(TRIES, id) for id in self._nodes]
        self._repeat(turns.let_lock_expire, self.writers[0])
        self._repeat(turns.lock_and_unlock, *self.writers[1:])
        self._repeat(turns.read_holders, *self._probes, *(self.library_client(TRIES, id) for id in self._nodes))

    def _start_waits(self) -> None:
        self._repeat(turns.wait_and_unlock, *(self.stub_client(WAITS) for _ in range(3)))
        self._repeat(turns.wait_in_session, *(self.stub_client(WAITS) for _ in range(2)))
        self._repeat(turns.lock_and_unlock, self.library_client(WAITS))
        self._repeat(turns.read_queue, *(self.stub_client(WAITS) for _ in range(2)))

    def _start_leases(self) -> None:
        self._repeat(turns.renew_until_late, self.stub_client(LEASES), self.library_client(LEASES))
        self._repeat(turns.keep_alive_until_late, *(self.stub_client(LEASES) for _ in range(2)))
        self._repeat(turns.wait_until_session_ends, self.stub_client(LEASES))
        self._repeat(turns.wait_and_unlock, self.stub_client(LEASES))
        self._repeat(lambda client: client.list_all(), self.stub_client(LEASES))

    def _start_lock_objects(self, proxies: Sequence[Proxy]) -> None:
        for kind, proxy in zip(("blocking", "asyncio"), proxies, strict=True):
            own_locks = [habit._replace(name=f"{habit.name}/{kind}") for habit in LASTING]
            for habit in (BUSY, BUSY, *own_locks):
                self._start_program(kind, habit)
            self._start_program(kind, CUT_OFF, proxy)
        kinds = self._rng("kinds").sample(["blocking", "asyncio"], 2)
        self._start_busy_process(kinds[0], COMPUTING, len(self._endpoints))
        self._start_busy_process(kinds[1], COMPUTING_AT_ONE_NODE, 1)
        self._repeat(lambda client: client.get(BUSY.name), self.stub_client(OBJECTS))
        self._repeat(lambda client: client.list_all(), self.stub_client(OBJECTS))

    def _start_program(self, kind: str, habit: Habit, proxy: Proxy | None = None) -> None:
        name = f"{kind}{len(self._programs)}"
        rng = self._rng(name)
        endpoints = [proxy.endpoint] if proxy else rng.sample([*self._endpoints.values()], len(self._endpoints))
        program = Program(name, habit, endpoints, rng, self.began, proxy)
        self._programs.append(program)
        run = program.run_blocking if kind == "blocking" else lambda: asyncio.run(program.run_async())
        self._program_futures.append(self.pool.submit(run))

    def _start_busy_process(self, kind: str, habit: Habit, nodes: int) -> None:
        name = f"{kind}{len(self._programs)}"
        rng = self._rng(name)
        process = BusyProcess(kind, name, habit, rng.sample([*self._endpoints.values()], nodes), rng, self.began)
        self._programs.append(process)
        self._program_futures.append(self.pool.submit(process.run))

    def histories(self) -> dict[str, list[Call]]:
        """Returns the calls that have been answered so far, for each group."""
        histories: dict[str, list[Call]] = {}
        for client in self.clients:
            histories.setdefault(client.group, []).extend(client.calls)
        return {group: sorted(calls, key=lambda call: call.sent) for group, calls in histories.items()}

    def beliefs(self) -> list[Belief]:
        """Returns the beliefs of the `with` statements that have ended so far."""
        return sorted((belief for program in self._programs for belief in program.beliefs), key=lambda each: each.began)

    def conditions(self) -> Conditions:
        responses = [[call.answered for call in probe.calls] for probe in self._probes]
        return Conditions(responses, [*self._stalls], self._slow)

    @contextmanager
    def slowed_by(self, delay_s: float) -> Iterator[None]:
        """Records that disks or links have this delay during the block, and lets the clients' timeouts grow faster."""
        began = time.monotonic() - self.began
        for client in self.clients:
            client.delay_s = delay_s
        yield
        for client in self.clients:
            client.delay_s = 0.0
        self._slow.append(SlowSpan(Span(began, time.monotonic() - self.began), delay_s))

    def wait_for(self, clients: Sequence[Client]) -> None:
        """Waits until each of these clients has had another response."""
        before = {client: len(client.calls) for client in clients}

        def unanswered() -> list[str]:
            return [client.name for client in clients if len(client.calls) == before[client]]

        def every_client_was_answered() -> bool:
            self.raise_errors()
            return not unanswered()

        try:
            eventually(every_client_was_answered)
        except AssertionError as error:
            error.add_note(f"These clients have had no response: {', '.join(unanswered())}")
            raise

    def wait_for_every_node(self) -> None:
        self.wait_for([client for client in self.clients if client.group == TRIES])

    def raise_errors(self) -> None:
        """Raises the error of any client that has failed."""
        for future in self._futures + self._program_futures:
            if future.done():
                future.result()

    def finish(self) -> None:
        """Waits until the clients have ended their turns, so that no call with an unknown outcome is left.

        The programs go first, because they are judged by what the readers see until the end of their holds.
        """
        self._end_programs()
        for future in self._program_futures:
            future.result(TIMEOUT_S)
        self.wait_for(self._probes)
        self._end_turns()
        for future in self._futures:
            future.result(TIMEOUT_S)

    def abort(self) -> None:
        self._end_programs()
        self._end_turns()
        for client in self.clients:
            client.abort()

    def _end_programs(self) -> None:
        for program in self._programs:
            program.finish()

    def _end_turns(self) -> None:
        self._is_finishing = True
        for client in self.clients:
            client.is_finishing = True

    def _rng(self, name: str) -> Random:
        return Random(f"{name}/{self._seed}")

    def _repeat(self, turn: Callable[[Any], object], *clients: Client) -> None:
        def repeat(client: Client) -> None:
            while not client.is_finishing:
                turn(client)

        self._futures += [self.pool.submit(repeat, client) for client in clients]

    def _watch_for_stalls(self) -> None:
        """Records each time that this process, in which most lock objects live, was kept from running."""
        woke = time.monotonic() - self.began
        while not self._is_finishing:
            due = woke + STALL_POLL_S
            sleep_in_real_time(STALL_POLL_S)
            woke = time.monotonic() - self.began
            if woke - due > STALL_POLL_S:
                self._stalls.append(Span(due, woke))


@contextmanager
def running_workload(cluster: Cluster, network: Network, seed: int) -> Iterator[Workload]:
    """Runs the clients during the block. Their history is complete only after `Workload.finish()`."""
    with ExitStack() as stack:
        nodes = {id: stack.enter_context(Raw(node.endpoint, *QUICK_RECONNECTS)) for id, node in cluster.nodes.items()}
        proxies = []
        for node in [*cluster.nodes.values()][:2]:
            with network.nodes[node.id].entered():
                proxies.append(stack.enter_context(Proxy(node.port, host=node.host)))
        workload = Workload(nodes, {id: node.endpoint for id, node in cluster.nodes.items()}, seed)
        stack.enter_context(workload.pool)
        stack.callback(workload.abort)
        workload.start(proxies)
        yield workload
