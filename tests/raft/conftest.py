"""Provides a manual clock that both lockd's engine and plain PySyncObj read."""

import pytest

from lockd.raft.engine import patches
from tests.raft.cluster import worlds
from tests.raft.rig import ManualClock, running


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> ManualClock:
    hand = ManualClock()
    monkeypatch.setitem(patches._originals, "monotonicTime", hand.monotonic)
    return hand


@pytest.fixture(autouse=True)
def _end_plain_nodes():
    yield
    while running:
        running.pop().destroy()


@pytest.fixture(autouse=True)
def _end_clusters():
    """Ends the tasks of simulated nodes. One that never got to run would cause a warning in some later test."""
    yield
    while worlds:
        for process in worlds.pop().processes:
            process.bury()
