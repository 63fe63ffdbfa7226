"""Tests that a running function can finish its work after `cancel_waits()` or `close()`, using a fake node."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import LockdClient
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.eventually import TIMEOUT_S, eventually


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


def test_cancel_waits_spares_the_session_that_a_running_function_is_opening(node):
    with LockdClient(node.endpoint) as client, ThreadPoolExecutor(1) as pool:

        @client.synchronized("job")
        def job() -> str:
            node.before.append(node.hang)
            with client.lock("a", reentrant=True, wait=600):
                return "done"

        result = pool.submit(job)
        eventually(lambda: node.calls(lockd_pb2.OpenSessionRequest))
        client.cancel_waits()
        eventually(lambda: node.resume() or result.done())
        assert result.result(TIMEOUT_S) == "done"


@pytest.mark.slow
def test_child_of_a_running_function_can_use_a_client_that_is_closing(node):
    script = """
        import multiprocessing
        from lockd_client import LockdClient

        client = LockdClient(timeout=60)

        @client.synchronized("step")
        def step():
            pass

        @client.synchronized("job")
        def job():
            client.close()
            child = multiprocessing.get_context("fork").Process(target=lambda: (step(), step()))
            child.start()
            child.join()
            assert child.exitcode == 0

        job()
    """
    run(script, node)
    assert (len(node.calls(lockd_pb2.UnlockRequest)), node.holds) == (3, {})
