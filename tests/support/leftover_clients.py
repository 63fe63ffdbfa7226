"""A pytest plugin that disconnects the clients that a test has left open.

A client that has a lease or an unconfirmed release keeps reconnecting after its server has stopped, even once it has
been garbage-collected. It then reaches whichever server gets that port next, writes its warnings into another test's
output, and makes the manual clock stop at each of its retries.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from weakref import WeakSet

import pytest

from lockd_client import _transport as blocking
from lockd_client._async import transport as aio


def open_transports() -> list[aio.AioTransport | blocking.Transport]:
    """Returns the transports of this process's open clients, including the clients that were garbage-collected."""
    while True:
        with suppress(RuntimeError):  # Another thread has created a client meanwhile.
            transports: list[aio.AioTransport | blocking.Transport] = [*aio._OPEN, *blocking._OPEN]
            return [each for each in transports if not each.engine.is_closed]


@contextmanager
def new_clients_disconnected() -> Iterator[None]:
    """Ends the leases, calls and connections of the clients that the block creates and does not close.

    They stay usable, because frameworks keep their clients for the life of the process.
    """
    earlier = WeakSet(transport.engine for transport in open_transports())
    yield
    for transport in open_transports():
        engine = transport.engine
        if engine not in earlier:
            transport.retarget(engine.links.picker.endpoints, engine.links.credentials)


@pytest.fixture(autouse=True)
def no_clients_left_by_test() -> Iterator[None]:
    with new_clients_disconnected():
        yield
