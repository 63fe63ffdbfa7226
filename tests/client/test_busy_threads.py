"""Checks that the blocking client notices when other threads delay it. See test_many_clients.py for what follows."""

import itertools

from lockd_client import LockdClient
from lockd_client._sync import transport
from tests.client.fake_node import FakeNode
from tests.support.eventually import eventually


def test_blocking_client_counts_as_lagging_when_its_background_thread_wakes_late(monkeypatch):
    readings = itertools.count(step=60)  # Every sleep seems to last a minute.
    monkeypatch.setattr(transport, "monotonic", lambda: next(readings))
    with FakeNode() as node, LockdClient(port=node.port) as client, client.lock("a", 30):
        eventually(lambda: client._transport._engine.is_lagging)
