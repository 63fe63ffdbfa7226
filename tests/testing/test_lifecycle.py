"""Tests starting and stopping InProcessLockd, and that it restores the process-wide state that it changes."""

import asyncio
import contextlib
import os
import resource
import socket
import subprocess
import sys

import pytest
import structlog

from lockd.testing import InProcessLockd
from lockd.testing.manual_clock import ManualClock, ManualClockLoop
from lockd.testing.proxy import HOST, TcpProxy
from lockd_client import LockdClient, now
from lockd_client.clock import grpc_timeout
from lockd_client.errors import ClientClosed
from tests.support.eventually import TIMEOUT_S, eventually


def test_only_one_in_process_server_can_run_at_a_time():
    with InProcessLockd(), pytest.raises(RuntimeError, match="they share a clock"):
        InProcessLockd().start()
    with InProcessLockd() as lockd:
        assert lockd.holders("a") == ()


@pytest.mark.slow
def test_restarted_in_process_server_has_fresh_state():
    lockd = InProcessLockd()
    for _ in range(2):
        with lockd:
            assert lockd.client().try_lock("a", ttl=30)
            lockd.advance(10)
            assert lockd.elapsed < 11
    lockd.close()


def test_closing_the_in_process_server_closes_its_clients():
    with InProcessLockd() as lockd:
        client = lockd.client()
        client.is_locked("a")
    with pytest.raises(ClientClosed):
        client.is_locked("a")


def test_server_closes_despite_a_partitioned_clients_pending_call():
    with InProcessLockd() as lockd:
        client = lockd.client()
        session = client.open_session()
        lockd.partition(client)
        lockd.lose(session)
    with pytest.raises(ClientClosed):
        client.is_locked("a")


def test_clock_resumes_without_going_backwards_after_the_in_process_server_closes():
    with InProcessLockd() as lockd:
        lockd.advance(86_400)
        last = now()
    assert now() >= last
    eventually(lambda: now() > last + 0.1)


def test_in_process_server_overrides_client_environment_variables_only_while_it_runs(monkeypatch):
    monkeypatch.setenv("LOCKD_ENDPOINTS", "elsewhere:2080")
    monkeypatch.setenv("LOCKD_CACERT", "/of/another/cluster.crt")
    with InProcessLockd(), LockdClient() as client:
        assert not client.is_locked("a")
        assert "LOCKD_CACERT" not in os.environ
    assert os.environ["LOCKD_ENDPOINTS"] == "elsewhere:2080"
    assert os.environ["LOCKD_CACERT"] == "/of/another/cluster.crt"


LOGGING = """
import logging
import structlog
from lockd.testing import InProcessLockd

class Kept(logging.Handler):
    records = []
    def emit(self, record):
        self.records.append(record)

logging.getLogger().addHandler(Kept())
logging.getLogger().setLevel(logging.INFO)
with InProcessLockd():
    pass
assert any("leading" in record.getMessage() for record in Kept.records if record.name.startswith("lockd"))
assert not structlog.is_configured()
"""


@pytest.mark.slow
def test_in_process_server_prints_nothing_and_uses_the_logging_module():
    """This runs in its own process, because another test may have configured structlog."""
    done = subprocess.run([sys.executable, "-c", LOGGING], capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_in_process_server_does_not_change_an_existing_structlog_configuration():
    structlog.configure(processors=[structlog.testing.LogCapture()])
    with contextlib.ExitStack() as stack:
        stack.callback(structlog.reset_defaults)
        before = structlog.get_config()
        with InProcessLockd():
            assert structlog.get_config() == before
        assert structlog.get_config() == before


def test_in_process_server_does_not_change_the_open_file_limit():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    below = (soft - 1, hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, below)
    with contextlib.ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        with InProcessLockd():
            assert resource.getrlimit(resource.RLIMIT_NOFILE) == below


@pytest.mark.parametrize("node_listens", [True, False])
@pytest.mark.parametrize("iterations", range(10))
def test_closing_proxy_closes_a_connection_that_it_is_still_setting_up(iterations, node_listens):
    loop = ManualClockLoop(ManualClock())
    proxy = TcpProxy(loop)

    async def connect_and_close():
        await proxy.open()
        client.connect((HOST, proxy.port))
        for _ in range(iterations):
            await asyncio.sleep(0)
        await proxy.close()

    with socket.socket() as node, socket.socket() as client:
        node.bind((HOST, 0))
        if node_listens:
            node.listen()
        proxy.node_port = node.getsockname()[1]
        client.settimeout(TIMEOUT_S)
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(connect_and_close())
        with contextlib.suppress(ConnectionResetError):
            assert client.recv(1) == b""


def test_closed_server_refuses_to_create_a_client():
    lockd = InProcessLockd()
    with lockd:
        pass
    with pytest.raises(RuntimeError, match="the node is not running"):
        lockd.client()


def test_advancing_the_fake_clock_raises_if_the_in_process_server_has_stopped():
    with InProcessLockd() as lockd:
        lockd._node._loop.call_soon_threadsafe(lockd._node._node.stop)
        eventually(lambda: not lockd._node.is_running)
        with pytest.raises(RuntimeError, match="the node is not running"):
            lockd.advance(1)


@pytest.mark.parametrize("patience", [0, -1, float("nan")])
def test_in_process_server_rejects_a_non_positive_timeout(patience):
    with pytest.raises(ValueError, match="must be a positive number of seconds"):
        InProcessLockd(patience=patience)


def test_in_process_server_accepts_an_infinite_timeout_for_its_blocking_methods():
    with InProcessLockd(patience=float("inf")) as lockd:
        lockd.advance(1)


def test_grpc_deadlines_are_disabled_while_the_clock_is_frozen():
    """gRPC's deadlines run in real time, so they must not apply to these calls."""
    assert grpc_timeout(5) == 5
    with InProcessLockd():
        assert grpc_timeout(5) is None
    assert grpc_timeout(5) == 5


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"reentrant": True}, {"auto_renew": False}], ids=str)
async def test_end_of_a_test_reports_no_lock_as_lost_then_or_during_the_next_test(options):
    calls: list[str] = []
    async with InProcessLockd() as lockd:
        client = lockd.client()
        blocking = client.lock("a", **options)
        blocking.acquire()
        asynchronous = lockd.async_client().lock("b", **options)
        await asynchronous.acquire()
        holders = (blocking, asynchronous, client.open_session())
        for each in holders:
            each.on_lost(lambda: calls.append("lost"))
    async with InProcessLockd() as lockd:
        await lockd.advance_async(60)
    assert calls == []
    assert not any(each.lost.is_set() for each in holders)
