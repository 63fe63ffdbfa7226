"""Tests clients in processes that fork."""

from collections.abc import Iterator

import pytest

from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run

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
        print(client.Unlock("parent"))
        """,
        node,
    )
    assert out == "True\n"


IN_THE_MIDDLE = """
    import os, threading
    from lockd_client import LockdClient, LockdError
    from lockd_client._sync import forks
    forks.FORK_S = {patience}
    client = LockdClient(timeout=60)
    client.status()

    said = []

    def call():
        try:
            said.append(client.{verb}("a"))
        except LockdError as error:
            said.append(error.reason)

    thread = threading.Thread(target=call)
    thread.start()
    is_quiet = True
    while is_quiet:
        with client._transport.locked_engine() as engine:
            is_quiet = engine.is_quiet
    child = os.fork()
    if child == 0:
        print("child", client.is_locked("b"), flush=True)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    thread.join()
    print("thread", *said)
    print("parent", client.is_locked("b"), flush=True)
    """


@pytest.mark.parametrize(
    ("verb", "patience", "thread"),
    [
        ("is_locked", 30, "thread False"),  # the attempt that hangs ends by itself, and the next is held back
        ("is_locked", 0.3, "thread False"),  # its connection is broken, and it is sent again
        ("Lock", 0.3, "thread OUTCOME_UNKNOWN"),  # this one is never sent again
    ],
)
def test_fork_during_a_call_leaves_the_client_usable_in_both_processes(
    node: FakeNode, verb: str, patience: float, thread: str
) -> None:
    node.before.append(node.hang)
    out = run(IN_THE_MIDDLE.format(patience=patience, verb=verb), node).splitlines()
    assert sorted(out) == ["child False", "parent False", thread]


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


@pytest.mark.parametrize("stall_s", [0, 0.2], ids=["idle", "busy"])
def test_signal_during_a_fork_is_handled_after_the_fork(stall_s: float, node: FakeNode) -> None:
    """Python discards an exception in a fork hook, which would also leave the client half prepared."""
    out = run(
        f"""
        import os, signal, threading, time
        from lockd_client import LockdClient
        from lockd_client._sync import forks

        class Interrupted(BaseException):
            pass

        def handler(number, frame):
            raise Interrupted

        signal.signal(signal.SIGUSR1, handler)
        client = LockdClient()
        client.Lock("a")
        drain = client._transport.drain

        def interrupted(timeout):
            signal.raise_signal(signal.SIGUSR1)
            drain(timeout)

        def start_and_stall(thread, start=threading.Thread.start):
            start(thread)
            if thread.name == "lockd-signals":
                time.sleep({stall_s})

        threading.Thread.start = start_and_stall
        client._transport.drain = interrupted
        for _ in range(2):
            try:
                child = os.fork()
                if child == 0:
                    os._exit(0)
                os.waitpid(child, 0)
                signal.pause()
            except Interrupted:
                print("interrupted", client.is_locked("a"), flush=True)
        """,
        node,
    )
    assert out.splitlines() == ["interrupted True"] * 2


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
    from lockd_client import AsyncLockdClient, ForkError, LockdClient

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
            try:
                print(function(), flush=True)
            except ForkError as error:
                print(error, flush=True)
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


def test_child_forked_without_python_fork_hooks_owns_no_lock_and_gets_an_error_from_client_calls(
    node: FakeNode,
) -> None:
    script = """
    with LockdClient().lock("a") as lock:
        in_child(lambda: lock.owned)
        in_child(lambda: LockdClient().status())
    """
    owned, error = run(WITHOUT_HOOKS + script, node).splitlines()
    assert owned == "False"
    assert "set lazy-apps" in error


def test_client_call_in_a_forked_child_fails_at_once_if_grpc_fork_support_is_off(node: FakeNode) -> None:
    script = """
    client = LockdClient()
    client.status()
    in_child(client.status, os.fork)
    """
    turn_off = '    import os; os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"'  # gRPC reads this on import.
    assert "Set GRPC_ENABLE_FORK_SUPPORT=1" in run(turn_off + WITHOUT_HOOKS + script, node)


def test_client_does_not_generate_its_random_ids_before_first_use(node: FakeNode) -> None:
    script = """
        import os
        from lockd_client import LockdClient
        lock = LockdClient().lock("a")
        os.urandom = lambda size: b"\\xaa" * size
        print(lock._transport._engine._requests.client, lock.agent.partition("/")[0])
    """
    assert run(script, node).split() == ["b''", "aa" * 6]
