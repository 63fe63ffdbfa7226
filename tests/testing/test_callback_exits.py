"""Tests `sys.exit()` in a lock's callback while a test's server runs."""

import subprocess
import sys

import pytest

from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S

PROGRAM = """
import sys, threading
from lockd.testing import InProcessLockd
from lockd_client import LockdClient

with InProcessLockd() as server:
    lock = server.client().lock("a")
    lock.on_lost(sys.exit)
    lock.acquire()
    server.lose(lock)

lock = LockdClient(sys.argv[1]).lock("a")
lock.on_lost(lambda: sys.exit(3))
lock.acquire()
with lock._transport.locked_engine() as engine:
    engine.leases.lose(next(iter(engine.leases)))
threading.Event().wait()
"""


@pytest.mark.slow
def test_exit_does_not_end_a_test_run_until_its_server_is_closed() -> None:
    with FakeNode() as node:
        command = [sys.executable, "-c", PROGRAM, node.endpoint]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert result.returncode == 3
    assert "called sys.exit(). Outside a test, that ends the process with 1." in result.stderr
