"""Measures how long each client takes to get past a frozen leader to which it is connected.

Each client runs in two programs. One asks for a free lock just after the leader of three nodes has been frozen with
SIGSTOP. The other is already waiting for a lock, which is then released through the other nodes. Both are timed from
the freeze to the grant. A client whose tools are not installed is left out.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psutil

from bench import harness
from bench.figures import table, with_range
from lockd_client import LockdClient
from tests.packaging.clients.nodes import NOWHERE, http_endpoint, running
from tests.packaging.clients.programs import LANGUAGES, Client, Missing, Program
from tests.support.cluster import Cluster
from tests.support.eventually import eventually

DEFAULT_TIMEOUT_S = 10.0
PING_EVERY_S = 10.0
"""The small clients check a quiet connection this often, so the rounds freeze the leader at different points of it."""
TTL_S = 3600
"""No renewal falls into a round, because it would reveal the frozen node sooner."""

FULL_TRIAL = """
import sys
from lockd_client import LockdClient

def current_node():
    with client._transport.locked_engine() as engine:
        return engine.links.current and engine.links.current.endpoint

client = None
for command, argument, *rest in map(str.split, sys.stdin):
    if command == "open":
        if client:
            client.close()
        client = LockdClient(endpoints=argument.split(","))
        leader = argument.split(",")[0]
        calls = 0
        while calls < 20 or current_node() != leader:
            client.is_locked("busy")
            calls += 1
        print("opened")
    else:
        lock = client.lock(argument, ttl=int(rest[0]), auto_renew=False)
        lock.acquire()
        print("held", lock.token)
"""
FULL_CLIENT = Client([sys.executable, "-u", "-c", FULL_TRIAL], [], [], ())
"""The full Python client has only the commands `open` and `lock`. It is kept busy until it has moved to the leader."""


def _build(folder: Path) -> dict[str, Client]:
    clients = {"Python, full client": FULL_CLIENT}
    for language, build in LANGUAGES.items():
        title = "Python, single file" if language == "python" else language.title()
        (folder / language).mkdir()
        try:
            clients[title] = build(folder / language, NOWHERE)
        except Missing as missing:
            print(f"Leaving out {title}: {missing} is not installed")
    return clients


def _granted_at(program: Program) -> float:
    answer = program.says()
    assert answer.startswith("held"), answer
    return time.monotonic()


def _uses_only(program: Program, endpoint: str) -> bool:
    address = http_endpoint(endpoint) if program.client.uses_http else endpoint
    connections = psutil.Process(program.process.pid).net_connections("tcp")
    ports = {each.raddr.port for each in connections if each.raddr and each.status == psutil.CONN_ESTABLISHED}
    return ports == {int(address.rpartition(":")[2])}


def _queue_at(program: Program, cluster: Cluster, leader: int, holder: LockdClient) -> int:
    """Makes the program wait at the leader, and returns the token of the hold that it waits for.

    The small clients choose their node at random, so this replaces the client until it has chosen the leader.
    """

    def attempt() -> int:
        name = f"queue/{time.monotonic_ns()}"
        token = holder.try_lock(name, ttl=TTL_S).token
        program.open(*cluster.endpoints(leader, *cluster.others(leader)), timeout=DEFAULT_TIMEOUT_S)
        program.tell(f"lock {name} {TTL_S} for-ever")
        eventually(lambda: list(holder.waiters(name)))
        if program.client is FULL_CLIENT or _uses_only(program, cluster.nodes[leader].endpoint):
            return token
        holder.unlock(token)
        _granted_at(program)
        return 0

    return eventually(attempt)


def _round(cluster: Cluster, callers: list[Program], waiters: list[Program], delay: float) -> list[float]:
    """Freezes the leader once, and returns the seconds until each caller and each waiter had its lock."""
    leader = cluster.wait_until_healthy()
    with cluster.client() as holder:
        for program in callers:
            holder.unlock(_queue_at(program, cluster, leader, holder))
            _granted_at(program)
        tokens = [_queue_at(program, cluster, leader, holder) for program in waiters]
    time.sleep(delay)
    assert cluster.wait_until_healthy() == leader, "the leader changed by itself, so the machine is too busy"
    programs = [*callers, *waiters]
    with cluster.paused(leader), ThreadPoolExecutor(len(programs)) as pool:
        frozen = time.monotonic()
        grants = pool.map(_granted_at, programs)
        for program in callers:
            program.tell(f"lock free/{time.monotonic_ns()} {TTL_S} 0")
        with cluster.client(cluster.wait_for_leader(*cluster.others(leader))) as holder:
            for token in tokens:
                holder.unlock(token)
        return [granted - frozen for granted in grants]


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--rounds", type=harness.count, default=5, help="how often to freeze the leader; default: 5")
    options = parser.parse_args()
    with harness.workspace(options.folder) as folder, ExitStack() as stack:
        clients = _build(folder)
        cluster = stack.enter_context(running(folder, size=3))
        callers = [stack.enter_context(Program(client, [NOWHERE])) for client in clients.values()]
        waiters = [stack.enter_context(Program(client, [NOWHERE])) for client in clients.values()]
        delays = [PING_EVERY_S * number / options.rounds for number in range(options.rounds)]
        rounds = [_round(cluster, callers, waiters, delay) for delay in delays]
        cells = [with_range(seconds, 1) for seconds in zip(*rounds, strict=True)]
        rows = zip(clients, cells[: len(clients)], cells[len(clients) :], strict=True)
        print(table(["client", "a new call, in seconds", "a waiting request, in seconds"], list(rows)))


if __name__ == "__main__":
    main()
