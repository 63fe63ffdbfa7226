"""Tests clients in processes that fork."""

from collections.abc import Iterator

import pytest

from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.eventually import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


def test_parent_and_child_can_both_use_a_client_after_a_fork(node: FakeNode) -> None:
    out = run(
        """
        import os
        from lockd_client import LockdClient
        client = LockdClient()
        print(client.try_lock("before", ttl=0).acquired, flush=True)
        child = os.fork()
        if child == 0:
            print(client.try_lock("child", ttl=0).acquired, client.try_lock("before", ttl=0).acquired, flush=True)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        print(client.try_lock("parent", ttl=0).acquired)
        """,
        node,
    )
    assert out.split() == ["True", "True", "False", "True"]
    owners = {call.owner for call in node.calls(lockd_pb2.LockRequest) if isinstance(call, lockd_pb2.LockRequest)}
    assert len(owners) == 2


def test_forked_child_cannot_unlock_by_name_what_its_parent_locked_with_a_ttl(node: FakeNode) -> None:
    out = run(
        """
        import os, threading
        from lockd_client import LockdClient
        from lockd_client._api import named_holds
        client = LockdClient()
        assert client.Lock("parent", ttl=600)
        assert client.Lock("no TTL")
        thread = threading.Thread(target=named_holds._mutex.acquire)  # It stands for a thread inside Lock().
        thread.start()
        thread.join()
        child = os.fork()
        if child == 0:
            assert not client.Unlock("parent")
            assert client.Unlock("no TTL")
            assert client.Lock("child", ttl=600)
            assert client.Unlock("child")
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        named_holds._replace_mutex()  # That thread has left Lock().
        print(client.Unlock("parent"))
        """,
        node,
    )
    assert out == "True\n"


@pytest.mark.parametrize(("verb", "result"), [("is_locked", "False"), ("Lock", "True")])
def test_fork_during_a_call_disturbs_neither_the_call_nor_the_child(node: FakeNode, verb: str, result: str) -> None:
    """The node answers the parent's call only after the child's."""
    node.before += [lambda _: None, lambda _: eventually(lambda: len(node.peers_of_streams) == 2) and None]
    out = run(
        f"""
        import os
        from concurrent.futures import ThreadPoolExecutor
        from lockd_client import LockdClient
        client = LockdClient(timeout=60)
        client.is_locked("b")
        call = ThreadPoolExecutor().submit(client.{verb}, "a")
        while not any(each.key for each in list(client._transport.engine.unfinished)):
            pass
        if (child := os.fork()) == 0:
            print(client.is_locked("b"), flush=True)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        print(call.result(), client.is_locked("b"))
        """,
        node,
    )
    assert out.split() == ["False", result, "False"]


def test_inherited_locks_are_lost_in_the_child_and_stay_held_in_the_parent(node: FakeNode) -> None:
    out = run(
        """
        import os
        from lockd_client import LockdClient, LockLost, SessionLost
        client = LockdClient()
        session = client.open_session(ttl=30)
        lock = client.lock("a", ttl=30)
        shared = client.lock("b", session=session)
        re_entrant = client.lock("c", reentrant=True)
        for each in (lock, shared, re_entrant):
            each.acquire()
        event = lock.lost
        lock.on_lost(lambda: print("callback"))
        child = os.fork()
        if child == 0:
            print(event.is_set(), session.lost.is_set(), lock.owned, shared.owned, re_entrant.owned, flush=True)
            for each in (lock, shared, re_entrant):
                try:
                    each.release()
                except LockLost:
                    print("lost", flush=True)
            try:
                client.lock("d", session=session).acquire()
            except SessionLost:
                print("session lost", flush=True)
            with client.lock("d", reentrant=True), client.lock("e"):
                print("child goes on", flush=True)
            client.close()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        print(lock.owned, shared.owned, re_entrant.owned)
        for each in (lock, shared, re_entrant):
            each.release()
        print("released")
        """,
        node,
    )
    assert out.splitlines() == [
        "True True False False False",
        *["lost"] * 3,
        "session lost",
        "child goes on",
        "True True True",
        "released",
    ]


def test_forked_child_does_not_inherit_the_acquisition_count_of_a_reentrant_lock(node: FakeNode) -> None:
    out = run(
        """
        import os
        from lockd_client import LockdClient
        client = LockdClient()
        lock = client.lock("a", reentrant=True)
        lock.acquire()
        lock.acquire()
        waits, go = os.pipe()
        asks, asked = os.pipe()
        child = os.fork()
        if child == 0:
            print(lock.acquire(blocking=False), flush=True)
            os.close(go)
            os.write(asked, b".")
            os.read(waits, 1)
            print(lock.acquire(), lock.owned, flush=True)
            lock.release()
            print(lock.owned, client.is_locked("a"), flush=True)
            os._exit(0)
        os.read(asks, 1)
        lock.release()
        lock.release()
        os.close(go)
        assert os.waitpid(child, 0)[1] == 0
        """,
        node,
    )
    assert out.splitlines() == ["False", "True True", "False False"]


def test_a_thread_that_waits_for_a_lock_goes_on_waiting_after_a_fork(node: FakeNode) -> None:
    out = run(
        """
        import os, threading
        from lockd_client import LockdClient
        client = LockdClient()
        token = client.try_lock("a", ttl=0).token
        lock = client.lock("a")
        thread = threading.Thread(target=lock.acquire)
        thread.start()
        while not client.get("a").waiters_count:
            pass
        child = os.fork()
        if child == 0:
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        client.unlock(token)
        thread.join()
        print(lock.owned)
        """,
        node,
    )
    assert out.split() == ["True"]
    clients = {call.request.client for call in node.calls(lockd_pb2.LockRequest)}
    assert len(clients) == 1


def test_signal_during_a_fork_reaches_the_handler_of_an_event_loop_once(node: FakeNode) -> None:
    out = run(
        """
        import asyncio, functools, os, signal
        from lockd_client import AsyncLockdClient

        # This is registered first, so it runs after any hook of the client.
        os.register_at_fork(before=functools.partial(os.kill, os.getpid(), signal.SIGTERM))

        async def main():
            heard = []
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, heard.append, None)
            async with AsyncLockdClient() as client, client.lock("a"):
                if (child := os.fork()) == 0:
                    os._exit(0)
                os.waitpid(child, 0)
                await asyncio.sleep(0.3)
            print(len(heard))

        asyncio.run(main())
        """,
        node,
        fresh=True,
    )
    assert out == "1\n"


@pytest.mark.parametrize("kind", ["LockdClient", "AsyncLockdClient"])
def test_children_forked_before_a_client_is_first_used_get_distinct_client_ids(node: FakeNode, kind: str) -> None:
    """As with Celery or gunicorn's --preload, two children send identical first requests. Only one may get the lock."""
    out = run(
        f"""
        import asyncio, os
        from lockd_client import {kind}
        client = {kind}()
        async def acquire():
            return await client.try_lock("a", ttl=0, owner="worker")
        for _ in range(2):
            child = os.fork()
            if child == 0:
                if {kind == "LockdClient"}:
                    answer = client.try_lock("a", ttl=0, owner="worker")
                else:
                    answer = asyncio.run(acquire())
                print(answer.acquired, flush=True)
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0
        """,
        node,
    )
    assert out.split() == ["True", "False"]
    assert len({call.request.client for call in node.calls(lockd_pb2.LockRequest)}) == 2


def test_asyncio_client_has_a_distinct_caller_id_in_each_forked_child(node: FakeNode) -> None:
    out = run(
        """
        import asyncio, os
        from lockd_client import AsyncLockdClient
        lock = AsyncLockdClient().lock("a")

        async def show():
            print(lock.agent, flush=True)

        for _ in range(2):
            if (child := os.fork()) == 0:
                asyncio.run(show())
                os._exit(0)
            os.waitpid(child, 0)
        asyncio.run(show())
        """,
        node,
    )
    assert len(set(out.split())) == 3


def test_threads_that_start_together_in_a_forked_child_get_distinct_caller_ids(node: FakeNode) -> None:
    out = run(
        """
        import os, threading
        from lockd_client import LockdClient
        lock = LockdClient().lock("a")
        labels = [lock.agent]
        if (child := os.fork()) == 0:
            # Other threads run while one waits for random bytes. This makes that happen every time.
            urandom, switched = os.urandom, threading.Event()
            os.urandom = lambda size: switched.wait(0.2) or urandom(size)
            threads = [threading.Thread(target=lambda: labels.extend([lock.agent, lock.agent])) for _ in range(4)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            print(*labels, lock.agent, flush=True)
            os._exit(0)
        os.waitpid(child, 0)
        """,
        node,
    )
    parent, *in_child = out.split()
    assert len(set(in_child)) == 5
    assert parent.split("/")[0] not in {label.split("/")[0] for label in in_child}


WITHOUT_HOOKS = """
    import asyncio, ctypes, os, sys, time, psutil
    from lockd_client import AsyncLockdClient, LockdClient

    def is_quiet():
        others = [psutil.Process(each.id) for each in psutil.Process().threads() if each.id != os.getpid()]
        before = [each.num_ctx_switches() for each in others]
        time.sleep(0.01)
        return all(each.status() == "sleeping" and each.num_ctx_switches() == was for each, was in zip(others, before))

    def in_child(function, fork=ctypes.PyDLL(None).fork):
        sys.setswitchinterval(1000)  # A thread that wakes after the check must not ask the child to hand over the GIL.
        while psutil.LINUX and not is_quiet():  # The child would hang if another thread were waiting for the GIL.
            pass
        if (child := fork()) == 0:
            print(function(), flush=True)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
"""


@pytest.mark.parametrize(("kind", "wait"), [("LockdClient", ""), ("AsyncLockdClient", "asyncio.run")])
def test_children_forked_without_at_fork_hooks_get_distinct_client_ids_and_owners(
    node: FakeNode, kind: str, wait: str
) -> None:
    script = f"""
    lock = {kind}().lock("a", metadata={{"made": "before the fork"}})
    for _ in range(2):
        in_child(lambda: {wait}(lock.acquire(blocking=False)))
    """
    assert run(WITHOUT_HOOKS + script, node).split() == ["True", "False"]
    calls = [call for call in node.calls(lockd_pb2.LockRequest) if isinstance(call, lockd_pb2.LockRequest)]
    assert len({part for call in calls for part in (call.request.client, call.agent, call.owner)}) == 6


def test_child_forked_without_python_fork_hooks_owns_no_lock_and_can_use_the_client(node: FakeNode) -> None:
    script = """
    client = LockdClient()
    with client.lock("a") as lock:
        in_child(lambda: lock.owned)
        in_child(lambda: client.is_locked("a"))
        print(client.is_locked("a"), lock.owned)
    """
    assert run(WITHOUT_HOOKS + script, node).split() == ["False", "True", "True", "True"]
    assert len(node.peers_of_streams) == 2


def test_fork_leaves_the_parents_stream_and_watch_open(node: FakeNode) -> None:
    """The child ends in the ordinary way, so its exit handlers and finalizers run."""
    node.state.events.extend(lockd_pb2.Event(revision=number) for number in (1, 2))
    script = """
        import os, sys
        from lockd_client import LockdClient
        client = LockdClient()
        lock = client.lock("a")
        lock.acquire()
        events = client.watch(from_revision=1)
        print(next(events).revision, flush=True)
        for _ in range(3):
            if os.fork() == 0:
                sys.exit()
            assert os.wait()[1] == 0
        print(next(events).revision)
        lock.release()
    """
    assert run(script, node, fresh=True).split() == ["1", "2"]
    assert len(node.peers_of_streams) == 1
    assert len(node.calls(lockd_pb2.WatchRequest)) == 1


def test_child_closes_its_copies_of_the_connections_at_once(node: FakeNode) -> None:
    """Otherwise a node would not notice that the parent has died, and would keep its requests in the queues."""
    script = """
        import os, psutil
        from lockd_client import LockdClient
        client = LockdClient()
        client.status()
        if os.fork() == 0:
            print(len(psutil.Process().net_connections()), flush=True)
            os._exit(0)
        os.wait()
        print(len(psutil.Process().net_connections()))
    """
    assert run(script, node).split() == ["0", "1"]


def test_child_resets_a_client_only_once_it_uses_it(node: FakeNode) -> None:
    """Doing that in the fork hook made a short-lived child take half as long again."""
    script = """
        import os
        from lockd_client import LockdClient
        from lockd_client import _transport as transport
        client = LockdClient()
        with client.lock("a"):
            (only,) = transport._OPEN
            inherited = only.channels
            if os.fork() == 0:
                print(only.channels is inherited)
                client.is_locked("a")
                print(only.channels is inherited, flush=True)
                os._exit(0)
            assert os.wait()[1] == 0
    """
    assert run(script, node).split() == ["True", "False"]


def test_each_reset_runs_once_in_a_child(node: FakeNode) -> None:
    script = """
        import os
        from lockd_client._runtime import process
        process.after_fork(lambda: print("hook", flush=True))
        process.after_fork_for_each(["late"], print, can_wait=True)
        if os.fork() == 0:
            print("running")
            process.notice_fork()
            process.notice_fork()
            print("done", flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(script, node, fresh=True).split() == ["hook", "running", "late", "done"]


def test_child_and_grandchild_can_fork_from_a_new_thread(node: FakeNode) -> None:
    """Each inherits the hooks of its ancestors, whose locks were held during the fork."""
    script = """
        import os, threading
        from lockd_client import LockdClient
        client = LockdClient()

        def descend(depth):
            print(client.is_locked("a"), flush=True)
            if depth and os.fork() == 0:
                thread = threading.Thread(target=descend, args=(depth - 1,))
                thread.start()
                thread.join()
                os._exit(0)
            assert not depth or os.wait()[1] == 0

        descend(3)
    """
    assert run(script, node).split() == ["False"] * 4


def test_fork_waits_until_the_poller_has_finished_its_job(node: FakeNode) -> None:
    """A child could otherwise inherit a lock that OpenSSL holds during a handshake."""
    script = """
        import os, threading, time
        from lockd_client import LockdClient
        from lockd_client._runtime.poller import Job
        began, ended = threading.Event(), threading.Event()

        def work():
            began.set()
            time.sleep(0.3)
            ended.set()

        Job(threading.RLock(), work).run_at(0)
        began.wait()
        if os.fork() == 0:
            print(ended.is_set(), flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(script, node) == "True\n"


def test_client_neither_imports_grpcio_nor_changes_the_environment(node: FakeNode) -> None:
    script = """
        import asyncio, os, sys
        before = dict(os.environ)
        from lockd_client import AsyncLockdClient, LockdClient
        LockdClient().status()
        asyncio.run(AsyncLockdClient().status())
        print("grpc" in sys.modules, dict(os.environ) == before)
    """
    assert run(script, node, fresh=True).split() == ["False", "True"]


def test_client_does_not_generate_its_random_ids_before_first_use(node: FakeNode) -> None:
    script = """
        import os
        from lockd_client import LockdClient
        lock = LockdClient().lock("a")
        os.urandom = lambda size: b"\\xaa" * size
        print(lock._transport.engine._requests.client, lock.agent.partition("/")[0])
    """
    assert run(script, node).split() == ["b''", "aa" * 6]
