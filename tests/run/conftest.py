import signal

import pytest

from tests.run.simulated import SimulatedRun


@pytest.fixture
def run(monkeypatch):
    """Provides a simulated run, which handles stop signals even if the caller of the tests ignores them."""
    handlers = {number: signal.signal(number, signal.SIG_DFL) for number in (signal.SIGTSTP, signal.SIGTTIN)}
    yield SimulatedRun(monkeypatch)
    for number, handler in handlers.items():
        signal.signal(number, handler)
