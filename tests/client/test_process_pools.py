"""Tests both clients beside process pools, and in programs that fork all the time."""

import socket
from collections.abc import Iterator

import pytest

from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.proxy import Proxy

DELAY_S = 0.05
"""With this delay in each direction, no call fits between two forks."""


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


@pytest.fixture
def distant(node: FakeNode) -> Iterator[str]:
    with Proxy(node.port) as proxy:
        proxy.delay(DELAY_S)
        yield f"127.0.0.1:{proxy.port}"


FIRST_POOL = """
    import asyncio, multiprocessing, os, warnings
    from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
    from lockd_client import AsyncLockdClient
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    os.dup2(1, 2)  # The client must print nothing.
    client = AsyncLockdClient()

    def in_worker(number):
        return asyncio.run(client.is_locked("a"))

    def work():
        with ProcessPoolExecutor(4, multiprocessing.get_context("fork")) as pool:
            print(*pool.map(in_worker, range(4)))

    async def main():
        async with client.lock("a") as lock:
            waiting = asyncio.create_task(client.lock("a", independent=True).acquire())
            while not (await client.get("a")).waiters_count:
                pass
            {start}
            lock.check()
        print(await waiting)

    asyncio.run(main())
    """


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    ["work()", "await asyncio.to_thread(work)", "ThreadPoolExecutor().submit(work).result()"],
    ids=["loop", "thread", "blocked-loop"],
)
def test_pool_workers_can_use_an_asyncio_client_that_holds_a_lock_in_their_parent(node: FakeNode, start: str) -> None:
    assert run(FIRST_POOL.format(start=start), node) == "True True True True\nTrue\n"


FORKING = """
    import asyncio, os, threading
    from concurrent.futures import ThreadPoolExecutor
    from lockd_client import AsyncLockdClient, LockdClient

    def fork_until(condition):
        while not condition():
            if (child := os.fork()) == 0:
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0

    def beside_forks(function):
        go = threading.Event()
        os.register_at_fork(after_in_parent=go.set)
        result = ThreadPoolExecutor().submit(lambda: go.wait() and function())
        fork_until(result.done)
        return result.result()
    """


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "wait"), [("LockdClient", ""), ("AsyncLockdClient", "asyncio.run")])
def test_lock_is_renewed_during_frequent_forks(node: FakeNode, distant: str, kind: str, wait: str) -> None:
    script = f"""
    lock = {kind}("{distant}").lock("a", ttl=600)
    {wait}(lock.acquire())
    lease = lock._holding.lease
    first_deadline = lease.deadline

    def make_renewal_due():
        with lock._transport.locked_engine() as engine:
            lease.next_renewal = 0
            engine.leases.keep(lease)

    beside_forks(make_renewal_due)
    fork_until(lambda: lease.deadline > first_deadline)
    print(lock.owned)
    """
    assert run(FORKING + script, node) == "True\n"
    assert node.calls(lockd_pb2.RenewRequest)


@pytest.mark.slow
def test_call_is_answered_during_frequent_forks(node: FakeNode, distant: str) -> None:
    script = f"""
    client = LockdClient("{distant}", timeout=600)
    client.status()
    print(beside_forks(lambda: client.try_lock("a", ttl=0).acquired))
    """
    assert run(FORKING + script, node) == "True\n"


@pytest.mark.slow
def test_watch_gets_its_events_during_frequent_forks(node: FakeNode, distant: str) -> None:
    node.state.events.append(lockd_pb2.Event(revision=1))
    script = f"""
    client = LockdClient("{distant}", timeout=600)
    print(beside_forks(lambda: next(client.watch(from_revision=1)).revision))
    """
    assert run(FORKING + script, node) == "1\n"


@pytest.mark.slow
def test_client_leaves_a_node_that_hangs_during_frequent_forks(node: FakeNode) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        script = f"""
    client = LockdClient(endpoints=["127.0.0.1:{silent.getsockname()[1]}", "{node.endpoint}"], timeout=600)
    print(beside_forks(lambda: client.try_lock("a", ttl=0).acquired))
    """
        assert run(FORKING + script, node) == "True\n"
