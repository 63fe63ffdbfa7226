"""Runs clients that compete for a few locks, and a reader at each node, each in a thread of its own."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from random import Random

from tests.integration.raw import Raw
from tests.suites.linearizability.client import Client
from tests.suites.linearizability.history import Call
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

NAMES = ("a", "b", "c")
MODES = ("EXCLUSIVE", "SHARED")
WRITERS = 5
TTL_S = 2.0
"""This is the shortest TTL that a cluster allows by default."""
SECOND_UNLOCK_CHANCE = 0.1

QUICK_RECONNECTS = (("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 200))
"""With these options, calls reach a restarted node while it is still catching up."""


class Workload:
    """Controls the clients of one run. Writers move between nodes, but a reader stays with its node."""

    def __init__(self, nodes: Mapping[int, Raw], seed: int) -> None:
        self.began = time.monotonic()
        self._seed = seed
        self.writers = [self._client(f"w{number}", nodes) for number in range(1, WRITERS + 1)]
        self.readers = [self._client(f"r{id}", {id: node}) for id, node in nodes.items()]
        self.clients = self.writers + self.readers
        self._futures: list[Future[None]] = []
        self._is_finishing = False

    def _client(self, name: str, nodes: Mapping[int, Raw]) -> Client:
        return Client(name, nodes, Random(f"{name}/{self._seed}"), self.began)

    def start(self, pool: ThreadPoolExecutor) -> None:
        first, *others = self.writers
        self._futures.append(pool.submit(self._repeat, self._let_lock_expire, first))
        self._futures += [pool.submit(self._repeat, _lock_and_unlock, writer) for writer in others]
        self._futures += [pool.submit(self._repeat, _read, reader) for reader in self.readers]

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
            client.is_aborted = True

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
    names = rng.sample(NAMES, rng.choice([1, 1, 2]))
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
    """Runs the clients during the block. Their history is complete once the block has ended without an error."""
    with ExitStack() as stack:
        nodes = {id: stack.enter_context(Raw(node.endpoint, *QUICK_RECONNECTS)) for id, node in cluster.nodes.items()}
        workload = Workload(nodes, seed)
        pool = stack.enter_context(ThreadPoolExecutor(len(workload.clients)))
        stack.callback(workload.abort)
        workload.start(pool)
        yield workload
        workload.finish()
