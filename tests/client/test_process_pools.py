"""Tests both clients beside process pools, and in programs that fork more often than a client can reconnect."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from lockd_client import LockdClient
from lockd_client._sync import forks
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.proxy import Proxy

pytestmark = pytest.mark.usefixtures("on_threads")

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
    import asyncio, multiprocessing, os
    from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
    from lockd_client import AsyncLockdClient
    os.dup2(1, 2)  # gRPC must print nothing.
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
    LockdClient().status()  # The first connection installs the fork hooks.
    client = LockdClient("{distant}", timeout=600)
    print(beside_forks(lambda: next(client.watch(from_revision=1)).revision))
    """
    assert run(FORKING + script, node) == "1\n"


@pytest.mark.parametrize("is_brief", [False, True])
def test_thread_enters_grpc_during_a_fork_only_to_cancel_a_call(node: FakeNode, is_brief: bool) -> None:
    """A child hangs if another thread of its parent was starting a watch."""
    with LockdClient(node.endpoint) as client, ThreadPoolExecutor(1) as pool:
        transport = client._transport

        def is_paused_inside() -> bool:
            with transport.inside_grpc(is_brief=is_brief):
                return transport._engine.is_paused

        transport.pause()
        entered = pool.submit(is_paused_inside)
        eventually(lambda: entered.done() or transport._changed._waiters)
        transport.resume()
        assert entered.result() is is_brief


def test_watch_is_read_until_a_fork_has_chosen_the_calls_to_break_off(node: FakeNode) -> None:
    """A watch whose reader was paused would stay open, and gRPC would delay each fork by a second."""
    with LockdClient(node.endpoint) as client, ThreadPoolExecutor(1) as pool:
        transport = client._transport
        responses = transport.responses(iter(["event"]))

        transport.pause()
        read = pool.submit(next, responses)
        eventually(lambda: read.done() or transport._changed._waiters)
        was_read = read.done()
        transport.resume()
        assert was_read


def test_watch_is_not_read_once_a_fork_has_quiesced_its_client(node: FakeNode) -> None:
    """If the watch were read, the child could inherit the locks that gRPC takes for a read."""
    with LockdClient(node.endpoint) as client, ThreadPoolExecutor(1) as pool:
        transport = client._transport
        responses = transport.responses(iter(["event"]))

        forks._quiesce([transport])
        read = pool.submit(next, responses)
        eventually(lambda: read.done() or transport._changed._waiters)
        was_read = read.done()
        transport.resume()
        assert not was_read
        assert read.result(TIMEOUT_S) == "event"


@pytest.mark.slow
def test_client_leaves_a_node_that_hangs_during_frequent_forks(node: FakeNode) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        script = f"""
    LockdClient().status()  # The first connection installs the fork hooks.
    client = LockdClient(endpoints=["127.0.0.1:{silent.getsockname()[1]}", "{node.endpoint}"], timeout=600)
    print(beside_forks(lambda: client.try_lock("a", ttl=0).acquired))
    """
        assert run(FORKING + script, node) == "True\n"


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "wait"), [("LockdClient", ""), ("AsyncLockdClient", "asyncio.run")])
def test_client_that_is_created_during_a_fork_connects_only_after_it(node: FakeNode, kind: str, wait: str) -> None:
    out = run(
        f"""
        import asyncio, os, threading

        def call():
            clients.append({kind}())
            print({wait}(clients[0].is_locked("a")))

        def call_in_a_thread():
            thread.start()
            while not (clients and clients[0]._transport._engine.unfinished):
                pass
            with clients[0]._transport.locked_engine() as engine:
                print(len(engine.links.all), flush=True)

        os.register_at_fork(before=call_in_a_thread)  # It is registered first, so it runs after the client's hooks.
        from lockd_client import AsyncLockdClient, LockdClient
        LockdClient().status()
        clients, thread = [], threading.Thread(target=call)
        if (child := os.fork()) == 0:
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        thread.join()
        """,
        node,
    )
    assert out.split() == ["0", "False"]


@pytest.mark.parametrize(
    ("times", "expected"),
    [
        ([0], []),
        ([0, 0.25, 0.5, 0.75], []),
        ([0, 1.5, 3, 4.5], []),
        ([0, 0.5, 1, 1.5, 2, 2.5], [1, 2]),
        ([0, 0.75, 2, 2.5, 3], [3]),
    ],
)
def test_clients_catch_up_once_for_each_second_of_frequent_forks(monkeypatch, times, expected) -> None:
    caught_up, moment = [], 0.0
    monkeypatch.setattr(forks, "time", SimpleNamespace(monotonic=lambda: moment))
    monkeypatch.setattr(forks, "_catch_up", lambda _: caught_up.append(moment))
    hooks = forks._Forks()
    for moment in times:  # noqa: B007  # The clock reads it.
        hooks.before()
        hooks.in_parent()
    assert caught_up == expected


def test_client_without_calls_or_locks_does_not_catch_up(node: FakeNode) -> None:
    with LockdClient(node.endpoint) as client:
        client.status()
        assert client._transport.start_catching_up() is None
