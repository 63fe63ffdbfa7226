"""Checks the behaviour of gRPC that the client's workarounds for forks rely on.

gRPC does not promise this behaviour, so run these tests after upgrading it. The modules `_sync/forks.py` and
`_async/forks.py` of `lockd_client` explain the workarounds.
"""

from collections.abc import Iterator

import pytest

from tests.client.fake_node import FakeNode
from tests.client.programs import run

pytestmark = pytest.mark.slow


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


def test_grpc_enables_fork_support_from_the_variable_that_the_client_sets(node: FakeNode) -> None:
    script = """
        from lockd_client import LockdClient
        from grpc._cython import cygrpc
        LockdClient().is_locked("a")
        print(cygrpc.is_fork_support_enabled())
        """
    assert run(script, node).strip() == "True"


def test_grpc_works_in_a_child_forked_right_after_the_last_client_was_freed(node: FakeNode) -> None:
    script = """
        import gc, os
        from lockd_client import LockdClient
        with LockdClient() as client:
            client.Lock("a")
        del client
        gc.collect()
        if not os.fork():
            os._exit(7 if LockdClient().is_locked("a") else 1)
        print(os.waitstatus_to_exitcode(os.wait()[1]))
        """
    assert run(script, node).strip() == "7"


@pytest.mark.usefixtures("on_grpc_aio")
def test_grpc_aio_has_a_recognizable_polling_thread_until_its_objects_are_collected(node: FakeNode) -> None:
    script = """
        import asyncio, gc
        from lockd_client import AsyncLockdClient
        from lockd_client._async.forks import _is_polling

        async def main():
            async with AsyncLockdClient() as client:
                await client.is_locked("a")
                print(_is_polling())

        asyncio.run(main())
        gc.collect()
        print(_is_polling())
        """
    assert run(script, node).split() == ["True", "False"]
