"""Keeps the clients on one host from renewing their locks, until those locks have passed to other clients."""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from lockd_client import LockInfo
from tests.suites.faults.control import Operator
from tests.suites.faults.network import both_ways
from tests.suites.faults.workloads.holders import KINDS, lock_name
from tests.suites.faults.workloads.host import UNLUCKY
from tests.support.eventually import TIMEOUT_S, eventually


def pause_clients(operator: Operator) -> str:
    """Pauses a client process past its leases. It must not claim to own a lock after it wakes up."""
    process = operator.load.processes[UNLUCKY]
    kinds = [kind for kind in KINDS if kind != "command"]  # `lockd run` is another process, and keeps renewing.
    with _holders(operator, kinds) as wait_for_successors:
        process.send(signal.SIGSTOP)
        try:
            wait_for_successors()
        finally:
            process.send(signal.SIGCONT)
    return f"{len(kinds)} holders lost their locks"


def isolate_clients(operator: Operator) -> str:
    """Cuts a client host off past its leases. Each holder must learn of its loss before the next one is granted."""
    network = operator.network
    drops = both_ways([network.clients[UNLUCKY]], [*network.nodes.values()])
    with _holders(operator, KINDS) as wait_for_successors, network.dropping(*drops):
        wait_for_successors()
    return f"{len(KINDS)} holders lost their locks"


@contextmanager
def _holders(operator: Operator, kinds: list[str]) -> Iterator[Callable[[], object]]:
    """Waits until each holder has its lock and a rival. Yields a function that waits until all have lost the lock."""
    operator.wait_a_while()  # This varies how much of each lease is left.
    with operator.cluster.client(timeout=TIMEOUT_S) as client:

        def contested_token(kind: str) -> int:
            lock: LockInfo = client.get(lock_name(UNLUCKY, kind))
            is_contested = lock.holders and lock.waiters and lock.holders[0].owner.startswith(kind)
            return lock.holders[0].token if is_contested else 0

        def wait_for_contest(kind: str) -> int:
            return eventually(lambda: contested_token(kind), every_s=0.1)

        tokens = {lock_name(UNLUCKY, kind): wait_for_contest(kind) for kind in kinds}

        def all_have_passed_on() -> bool:
            return not any(holder.token == token for name, token in tokens.items() for holder in client.holders(name))

        yield lambda: eventually(all_have_passed_on, every_s=0.1)
