"""Checks that the blocking client notices when other threads delay it. See test_many_clients.py for what follows."""

import time

from lockd_client import LockdClient, now
from lockd_client._runtime import poller
from tests.client.fake_node import FakeNode
from tests.support.eventually import eventually


def test_blocking_client_counts_as_lagging_when_its_background_thread_wakes_late(monkeypatch):
    monkeypatch.setattr(poller, "monotonic", lambda: time.monotonic() - 0.2)  # Every timer fires that much too late.
    with FakeNode() as node, LockdClient(port=node.port) as client, client.lock("a", 30):
        eventually(lambda: client._transport.engine._lag.grace((), now()) > 0)
