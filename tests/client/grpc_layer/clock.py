"""Stops the clock of the gRPC layer and the poller, so that their timers expire only when a test says so."""

import math
import threading
import time

import pytest

from lockd_client._grpc import channel, connection, protocol, resolver
from lockd_client._runtime import poller
from tests.support.eventually import TIMEOUT_S


class ManualClock:
    """A replacement for `time.monotonic()`, which lasts until `monkeypatch` is undone."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.time = float(math.floor(time.monotonic()))  # Sums of whole and quarter seconds are exact.
        for module in (channel, connection, protocol, resolver, poller):
            monkeypatch.setattr(module, "monotonic", lambda: self.time)
        monkeypatch.setattr(resolver, "_HOSTS", {})

    def advance(self, seconds: float) -> None:
        """Moves the clock, and waits until the poller has served the ready sockets and the expired timers."""
        done = threading.Event()
        job = poller.Job(threading.RLock(), done.set)
        with poller.current().turn, job.mutex:
            self.time += seconds
            job.run_at(self.time)
            job.run_soon()
        assert done.wait(TIMEOUT_S)
        with poller.current().turn, job.mutex:
            job.cancel()
