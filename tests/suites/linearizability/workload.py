"""Runs clients that compete for a few locks, and readers of those locks, each in a thread of its own."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from random import Random

from tests.integration.raw import Raw
from tests.suites.linearizability.client import Client
from tests.suites.linearizability.history import Call
from tests.suites.linearizability.library_client import LibraryClient
from tests.suites.linearizability.stub_client import StubClient
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

NAMES = ("a", "b", "c")
MODES = ("EXCLUSIVE", "SHARED")
STUB_WRITERS = 4
LIBRARY_WRITERS = 2
TTL_S = 2.0
"""This is the shortest TTL that a cluster allows by default."""
SECOND_UNLOCK_CHANCE = 0.1

QUICK_RECONNECTS = (("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 200))
"""With these options, calls reach a restarted node while it is still catching up."""


class Workload:
    """Controls the clients of one run. A reader of each kind starts at each node, and the one with stubs stays."""

    def __init__(self, nodes: Mapping[int, Raw], endpoints: Mapping[int, str], seed: int) -> None:
        self.began = time.monotonic()
        self._nodes = nodes
        self._endpoints = endpoints
        self._seed = seed
        self.writers = [self._stub_client(f"w{number}", nodes) for number in range(STUB_WRITERS)]
        self.writers += [self._library_client(f"lw{number}", *endpoints.values()) for number in range(LIBRARY_WRITERS)]
        self.readers = [self._stub_client(f"r{id}", {id: node}) for id, node in nodes.items()]
        self.readers += [self._library_client(f"lr{id}", endpoint) for id, endpoint in endpoints.items()]
        self.clients = self.writers + self.readers
        self.pool = ThreadPoolExecutor(len(self.clients))
        self._futures: list[Future[None]] = []
        self._is_finishing = False

    def _stub_client(self, name: str, nodes: Mapping[int, Raw]) -> Client:
        return StubClient(name, nodes, Random(f"{name}/{self._seed}"), self.began)

    def _library_client(self, name: str, *endpoints: str) -> Client:
        return LibraryClient(name, endpoints, Random(f"{name}/{self._seed}"), self.began)

    def add_clients_of(self, id: int) -> list[Client]:
        """Returns a new client of each kind for one node. The caller makes their calls, which join the history."""
        added = [
            self._stub_client(f"n{id}", {id: self._nodes[id]}),
            self._library_client(f"ln{id}", self._endpoints[id]),
        ]
        self.clients += added
        return added

    def start(self) -> None:
        first, *others = self.writers
        self._futures.append(self.pool.submit(self._repeat, self._let_lock_expire, first))
        self._futures += [self.pool.submit(self._repeat, _lock_and_unlock, writer) for writer in others]
        self._futures += [self.pool.submit(self._repeat, _read, reader) for reader in self.readers]

    def history(self) -> list[Call]:
        """Returns the calls that have been answered so far."""
        return sorted((call for client in self.clients for call in client.calls), key=lambda call: call.sent)

    def wait_for(self, clients: Sequence[Client]) -> None:
        """Waits until each of these clients has had another response. It raises the error of any client that failed."""
        before = {client: len(client.calls) for client in clients}

        def every_client_was_answered() -> bool:
            for future in self._futures:
                if future.done():
                    future.result()
            return all(len(client.calls) > before[client] for client in clients)

        eventually(every_client_was_answered)

    def finish(self) -> None:
        """Waits until the clients have ended their turns, so that no call with an unknown outcome is left."""
        self._is_finishing = True
        for future in self._futures:
            future.result(TIMEOUT_S)

    def abort(self) -> None:
        for client in self.clients:
            client.abort()

    def _repeat(self, turn: Callable[[Client], None], client: Client) -> None:
        while not self._is_finishing:
            turn(client)

    def _let_lock_expire(self, client: Client) -> None:
        """Takes a lock, polls it until it has expired, and then tries to release it."""
        name = client.rng.choice(NAMES)
        token = client.lock({name: client.rng.choice(MODES)}, TTL_S)
        if not token:
            return
        is_held = True
        while is_held and not self._is_finishing:
            is_held = any(holder.token == token for holder in client.holders_of(name))
        client.unlock(token)


def _lock_and_unlock(client: Client) -> None:
    """Takes a lock or a set of two, with or without a TTL, and releases it."""
    rng = client.rng
    names = rng.sample(NAMES, rng.choice([1, 1, client.largest_set]))
    token = client.lock({name: rng.choice(MODES) for name in names}, rng.choice([0, TTL_S]))
    if not token:
        return
    client.unlock(token)
    if rng.random() < SECOND_UNLOCK_CHANCE:
        client.unlock(token)


def _read(client: Client) -> None:
    client.holders_of(client.rng.choice(NAMES))
    client.list_all()


@contextmanager
def running_workload(cluster: Cluster, seed: int) -> Iterator[Workload]:
    """Runs the clients during the block. Their history is complete only after `Workload.finish()`."""
    with ExitStack() as stack:
        nodes = {id: stack.enter_context(Raw(node.endpoint, *QUICK_RECONNECTS)) for id, node in cluster.nodes.items()}
        workload = Workload(nodes, {id: node.endpoint for id, node in cluster.nodes.items()}, seed)
        stack.enter_context(workload.pool)
        stack.callback(workload.abort)
        workload.start()
        yield workload
