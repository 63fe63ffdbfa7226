"""Checks that calls end if the client's own code raises an exception, or if its thread cannot run."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import AsyncLockdClient, LockdClient, LockdError, OutcomeUnknown
from lockd_client._engine.engine import Engine
from lockd_client._grpc.channel import Channel
from lockd_client._grpc.dialer import Dialer
from lockd_client._grpc.protocol import Protocol
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import run
from tests.support.client_time import LONG_TTL_S
from tests.support.eventually import TIMEOUT_S, eventually

DETAILS = r"the client itself failed with ZeroDivisionError\(\)"


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def break_once(monkeypatch):
    """Returns a function that makes a method raise at its next call. Each such exception must be reported."""
    broken, reported = list[str](), list[type]()
    monkeypatch.setattr(threading, "excepthook", lambda fault: reported.append(fault.exc_type))

    def break_once(owner, name):
        method = getattr(owner, name)

        def fail(*_, **__):
            setattr(owner, name, method)
            raise ZeroDivisionError

        broken.append(name)
        monkeypatch.setattr(owner, name, fail)

    yield break_once
    eventually(lambda: reported == [ZeroDivisionError] * len(broken))


@pytest.mark.parametrize(
    ("owner", "name"),
    [(Channel, "start"), (Dialer, "cancel"), (Protocol, "start"), (Protocol, "receive"), (Engine, "received")],
)
def test_first_call_fails_at_a_fault_although_it_has_time_left_and_a_later_call_works(node, break_once, owner, name):
    break_once(owner, name)
    with LockdClient(node.endpoint, timeout=3600) as client:
        with pytest.raises(LockdError, match=DETAILS) as raised:
            client.lock("a").acquire()
        assert not isinstance(raised.value, OutcomeUnknown)
        assert not client.is_locked("a")


async def test_task_gets_an_error_at_a_fault(node, break_once):
    break_once(Protocol, "receive")
    async with AsyncLockdClient(node.endpoint, timeout=3600) as client:
        with pytest.raises(LockdError, match=DETAILS):
            await client.is_locked("a")


def test_lock_whose_grant_is_lost_to_a_fault_has_an_unknown_outcome_and_is_given_back(node, break_once):
    with LockdClient(node.endpoint, timeout=3600) as client:
        client.is_locked("a")
        node.before += [lambda _: break_once(Engine, "received")]
        with pytest.raises(OutcomeUnknown, match=DETAILS):
            client.lock("a", ttl=0).acquire()
        eventually(lambda: node.calls(lockd_pb2.CancelRequest))


@pytest.mark.usefixtures("frequent_renewals")
def test_holder_keeps_its_lock_through_a_fault_of_its_connection(node, break_once):
    with LockdClient(node.endpoint) as client, client.lock("a", ttl=LONG_TTL_S) as lock:
        break_once(Protocol, "receive")
        eventually(lambda: len(node.peers_of_streams) > 1)
        before = len(node.calls(lockd_pb2.RenewRequest))
        eventually(lambda: len(node.calls(lockd_pb2.RenewRequest)) > before + 1)
        assert lock.owned


def test_pending_call_fails_if_a_fault_stops_the_timers(node, break_once):
    node.before += [node.hang]
    with ThreadPoolExecutor(1) as pool, LockdClient(node.endpoint, timeout=3600) as client:
        call = pool.submit(client.is_locked, "a")
        eventually(lambda: not node.before)
        break_once(Engine, "due")
        with pytest.raises(LockdError, match=DETAILS):
            call.result(TIMEOUT_S)


def test_watch_fails_at_a_fault(node, break_once):
    break_once(Protocol, "receive")
    with LockdClient(node.endpoint, timeout=3600) as client, pytest.raises(LockdError, match=DETAILS):
        next(client.watch())


def test_poller_never_calls_the_programs_factory_of_log_records(node, caplog):
    caplog.set_level(logging.DEBUG)
    plain, threads = logging.getLogRecordFactory(), set[str]()

    def factory(*arguments, **options):
        threads.add(threading.current_thread().name)
        return plain(*arguments, **options)

    logging.setLogRecordFactory(factory)
    try:
        with LockdClient(node.endpoint) as client, client.lock("a"):
            pass
    finally:
        logging.setLogRecordFactory(plain)
    assert "lockd-client" not in threads


def test_record_factory_that_fails_in_other_threads_causes_no_tracebacks(node, caplog, monkeypatch):
    caplog.set_level(logging.DEBUG, "lockd_client")
    plain, attempts, reported = logging.getLogRecordFactory(), list[None](), list[object]()
    monkeypatch.setattr(threading, "excepthook", reported.append)

    def factory(*arguments, **options):
        if threading.current_thread().name == "lockd-log":
            attempts.append(None)
            raise LookupError
        return plain(*arguments, **options)

    logging.setLogRecordFactory(factory)
    try:
        with LockdClient(node.endpoint) as client, client.lock("a"):
            eventually(lambda: len(attempts) > 1)
    finally:
        logging.setLogRecordFactory(plain)
    assert not reported


@pytest.mark.slow
@pytest.mark.parametrize("call", ["LockdClient().is_locked('a')", "asyncio.run(AsyncLockdClient().is_locked('a'))"])
def test_program_exits_although_a_finalizer_opens_a_client(node, call):
    script = f"""
        import asyncio
        from lockd_client import AsyncLockdClient, LockdClient, LockdError

        class Guard:
            def __del__(self):
                try:
                    {call}
                except LockdError:
                    pass
                print("finalized")

        {call}
        guard = Guard()
    """
    assert run(script, node, fresh=True) == "finalized\n"


@pytest.mark.slow
def test_client_works_although_a_library_has_replaced_the_classes_of_sockets(node):
    """Mocket does that."""
    script = """
        import socket
        from lockd_client import LockdClient
        from lockd_client._runtime import poller
        poller.current()
        socket.socket = socket.SocketType = None
        print(LockdClient().is_locked("a"))
    """
    assert run(script, node) == "False\n"
