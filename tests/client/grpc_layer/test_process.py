"""Checks that the gRPC layer gets along with the rest of its process: descriptors, signals, logging and forks."""

import errno
import logging
import os
import resource
import socket
import subprocess
import sys

import hpack
import pytest
from hyperframe.frame import DataFrame, HeadersFrame

from tests.client.grpc_layer import frames
from tests.client.grpc_layer.clients import LayerClient
from tests.client.grpc_layer.grpcio_server import GrpcioServer
from tests.support.eventually import TIMEOUT_S

PROLOGUE = """
import gc, os, signal, socket, sys, threading
from lockd_client._grpc.calls import GrpcCall
from lockd_client._grpc import channel as channels, connection

channels.CONNECT_TIMEOUTS_S = (3600.0,)
connection.PING_AFTER_S = 3600.0
channel = channels.Channel(sys.argv[1], threading.RLock())
call = GrpcCall("/test/Chat", ())
responded = threading.Event()
call.on_change = lambda: call.responses and responded.set()
with channel.mutex:
    channel.start(call)
responded.wait()
"""


@pytest.fixture
def run_program(server):
    """Returns a function that starts a program, whose code runs once its streaming call has got a response."""
    processes = []

    def run(code):
        processes.append(subprocess.Popen([sys.executable, "-W", "ignore", "-c", PROLOGUE + code, server.endpoint]))
        peer = server.accept().greet()
        peer.next(HeadersFrame)
        peer.send(frames.headers(1), frames.message(1, b"hello"))
        return processes[-1], peer

    yield run
    for process in processes:
        process.kill()
        process.wait()


def test_call_works_on_a_descriptor_above_1023(client, server):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
    fillers = [os.open(os.devnull, os.O_RDONLY) for _ in range(1024)]
    try:
        call = client.start()
        peer = server.accept().greet()
        peer.send(frames.response(peer.request()))
        assert client.outcome(call).code == "OK"
        assert client.channel._current._socket.fileno() > 1023
    finally:
        for descriptor in fillers:
            os.close(descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_connection_bypasses_a_socket_class_that_the_program_has_replaced(client, server, monkeypatch):
    """PySocks does that, to send a program's connections through a proxy."""

    class ProxiedSocket(socket.socket):
        def connect_ex(self, _address):
            return errno.ECONNREFUSED

    monkeypatch.setattr(socket, "socket", ProxiedSocket)
    call = client.start()
    assert not client.has_ended(call)
    peer = server.accept().greet()
    peer.send(frames.response(peer.request()))
    assert client.outcome(call).code == "OK"


@pytest.mark.slow
def test_lookup_imports_no_module():
    """A child that was forked during that import would wait forever for the module's lock."""
    program = """
import socket, sys
from lockd_client._grpc import resolver
before = set(sys.modules)
socket.getaddrinfo("127.0.0.1", 1)
assert set(sys.modules) == before
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=TIMEOUT_S)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(socket, "MSG_NOSIGNAL"), reason="needs MSG_NOSIGNAL")
def test_write_to_a_closed_connection_does_not_raise_sigpipe(run_program):
    process, _ = run_program("""
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
with channel.mutex:
    channel._current._socket.shutdown(socket.SHUT_WR)
    channel.send(call, b"too late")
""")
    assert process.wait(TIMEOUT_S) == 0


@pytest.mark.slow
def test_forked_child_writes_nothing_and_leaves_the_connection_open(run_program):
    process, peer = run_program("""
descriptor = channel._current._socket.fileno()
if (child := os.fork()) == 0:
    assert call.status is not None and call.status.code == "CANCELLED" and not call.responses
    assert not os.path.exists(f"/dev/fd/{descriptor}")
    channel.send(call, b"child")
    channel.cancel_soon(call)
    channel.cancel(call)
    channel.close()
    del channel, call
    gc.collect()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
responded.clear()
with channel.mutex:
    channel.send(call, b"parent")
responded.wait()
""")
    frame = peer.next()
    assert isinstance(frame, DataFrame)
    assert frame.data == frames.prefixed(b"parent")
    peer.send(frames.message(1, b"still there"))
    assert process.wait(TIMEOUT_S) == 0


def test_debug_log_has_no_headers_of_the_client_but_still_those_of_other_libraries(closed_later, caplog):
    caplog.set_level(logging.DEBUG)
    client = closed_later(LayerClient(closed_later(GrpcioServer()).endpoint))
    for _ in range(2):  # The poller's thread starts the first call, and this thread starts the second.
        metadata = [("authorization", "Bearer secret-token"), ("evicts-the-table", "x" * 4000)]
        assert client.outcome(client.start(metadata=metadata)).code == "OK"
    assert "secret-token" not in caplog.text
    assert [record for record in caplog.records if record.name.startswith(("hpack", "h2"))] == []
    hpack.Encoder().encode([("other", "library")])
    assert "library" in caplog.text
