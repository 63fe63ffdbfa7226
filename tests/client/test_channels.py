"""Checks when the client replaces a connection, how long it lets a new one take, and how it reads a call."""

from contextlib import ExitStack, closing

import pytest
from google.protobuf.empty_pb2 import Empty
from hyperframe.frame import HeadersFrame

from lockd_client import ClientClosed
from lockd_client._async import polling, responses
from lockd_client._config.settings import Settings
from lockd_client._grpc.calls import Cause
from lockd_client._grpc.resolver import FRESH_S
from lockd_client._rpc.channel_pool import TOLERATED_TIMEOUTS_MAX, ChannelPool, RpcError
from lockd_client._rpc.credentials import Credentials
from lockd_client._runtime import poller
from tests.client.grpc_layer import frames
from tests.client.grpc_layer.clock import ManualClock
from tests.client.grpc_layer.scripted_server import ScriptedServer
from tests.support.dns import fake_dns
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.interrupting import Interrupted, handling, interrupt
from tests.support.ports import free_port

NAME = "db1.lockd.test"


@pytest.fixture
def clock(monkeypatch):
    return ManualClock(monkeypatch)


@pytest.fixture
def new_server():
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(ScriptedServer()))


@pytest.fixture
def server(new_server):
    return new_server()


@pytest.fixture
def channels(clock):
    with closing(ChannelPool(Credentials(Settings(endpoints=("127.0.0.1:2080",))))) as channels:
        yield channels


def start(channels, endpoint):
    return channels.open(endpoint, "/test/Watch", Empty(), Empty).call


def status_of(call):
    return eventually(lambda: call.status, every_s=0.002)


def responding_peer(server):
    """Accepts a connection, and starts to respond to its first call."""
    peer = server.accept().greet()
    peer.send(frames.headers(peer.request()))
    peer.sync()
    return peer


def seconds_until_given_up(channels, server, clock):
    """Returns how long the client waits for the handshake of a server that says nothing."""
    call = start(channels, server.endpoint)
    server.accept().socket.recv(1)
    began = clock.time
    while call.status is None:
        clock.advance(1)
    assert call.status.cause is Cause.SILENT
    return clock.time - began


def test_connect_timeout_grows_while_handshakes_time_out_and_is_reset_by_a_success(channels, server, clock):
    assert [seconds_until_given_up(channels, server, clock) for _ in range(4)] == [2, 8, 16, 16]
    with channels.mutex:
        channels.keep_only("db2:2080")
    assert seconds_until_given_up(channels, server, clock) == 2


def test_connect_timeout_stays_short_for_a_server_that_hangs_up(channels, server, clock):
    call = start(channels, server.endpoint)
    server.accept().close()
    assert status_of(call).cause is Cause.CLOSED
    assert seconds_until_given_up(channels, server, clock) == 2


def test_connect_timeout_stays_short_for_a_host_that_was_unreachable(channels, server, clock):
    server.endpoint = f"{NAME}:{server.port}"
    with fake_dns({}) as dns:
        assert status_of(start(channels, server.endpoint)).cause is Cause.UNRESOLVED
        dns.records[NAME] = "127.0.0.1"
        clock.advance(FRESH_S)
        assert seconds_until_given_up(channels, server, clock) == 2


@pytest.mark.parametrize(("after", "lookups"), [(FRESH_S, 2), (FRESH_S / 2, 1)], ids=["later", "at once"])
def test_unreachable_host_name_is_resolved_again_only_after_a_delay(channels, clock, after, lookups):
    endpoint = f"{NAME}:{free_port()}"
    with fake_dns({NAME: "127.0.0.1"}) as dns:
        status_of(start(channels, endpoint))
        clock.advance(after)
        status_of(start(channels, endpoint))
        assert dns.lookups == {NAME: lookups}


def test_unresponsive_connection_is_replaced_but_kept_for_its_calls(channels, server):
    call = start(channels, server.endpoint)
    old = responding_peer(server)
    with channels.mutex:
        channels.replace(server.endpoint)
    start(channels, server.endpoint)
    responding_peer(server)
    old.send(frames.trailers(1))
    assert status_of(call).code == "OK"
    old.wait_until_closed()


def test_connection_that_is_still_being_opened_is_not_replaced(channels, server):
    """A slow handshake would never finish if it were restarted each time."""
    start(channels, server.endpoint)
    peer = server.accept()
    with channels.mutex:
        channels.replace(server.endpoint)
    assert peer.greet().request() == 1
    assert not server.has_new_connection


def test_each_replacement_of_an_unresponsive_connection_is_kept_through_one_more_timeout(channels, server):
    def timeouts_until_replaced():
        peer = responding_peer(server)
        for timeouts in range(1, 10):
            with channels.mutex:
                channels.replace(server.endpoint)
            start(channels, server.endpoint)
            if not any(isinstance(frame, HeadersFrame) for frame in peer.sync()):
                return timeouts
        return None

    start(channels, server.endpoint)
    most = TOLERATED_TIMEOUTS_MAX + 1
    assert [timeouts_until_replaced() for _ in range(5)] == [1, 2, 3, most, most]
    with channels.mutex:
        channels.keep_only(server.endpoint)
    assert timeouts_until_replaced() == 1


def test_connections_to_other_nodes_are_closed_once_their_calls_have_ended(channels, new_server):
    servers = [new_server() for _ in range(3)]
    calls = [start(channels, server.endpoint) for server in servers]
    kept, unused, watching = map(responding_peer, servers)
    for peer, call in ((kept, calls[0]), (unused, calls[1])):
        peer.send(frames.trailers(1))
        status_of(call)
    with channels.mutex:
        channels.keep_only(servers[0].endpoint)
    unused.wait_until_closed()
    watching.send(frames.trailers(1))
    assert status_of(calls[2]).code == "OK"
    watching.wait_until_closed()
    start(channels, servers[0].endpoint)
    assert kept.request() == 3


def test_closed_client_starts_no_call(channels, server):
    channels.is_closed = True
    with pytest.raises(ClientClosed):
        start(channels, server.endpoint)


def test_call_is_cancelled_if_a_signal_handler_raises_while_it_is_being_started(channels, server, monkeypatch):
    started, real_start = [], channels.start

    def start_and_interrupt(*arguments):
        started.append(real_start(*arguments))
        interrupt()
        return started[0]

    monkeypatch.setattr(channels, "start", start_and_interrupt)
    with handling(), pytest.raises(Interrupted):
        start(channels, server.endpoint)
    assert status_of(started[0].call).code == "CANCELLED"


def test_response_that_cannot_be_parsed_fails_the_call_as_one_that_was_sent(channels, server):
    rpc = channels.open(server.endpoint, "/test/Watch", Empty(), Empty)
    peer = responding_peer(server)
    peer.send(frames.message(1, b"\xff"))
    peer.sync()
    with channels.mutex, pytest.raises(RpcError, match="not a valid Empty") as raised:
        rpc.take()
    assert raised.value.failure.sent


def test_unary_response_does_not_count_if_an_error_follows_it(channels, server):
    rpc = channels.open(server.endpoint, "/test/Get", Empty(), Empty, is_unary=True)
    responding_peer(server).send(frames.message(1, b""), frames.trailers(1, 14))
    status_of(rpc.call)
    with channels.mutex, pytest.raises(RpcError) as raised:
        rpc.take()
    assert raised.value.failure.code == "UNAVAILABLE"


def test_listener_for_the_next_change_is_called_only_once(channels, server):
    """A blocking reader's listener releases a lock, and a second release would raise in the poller."""
    rpc, changes = channels.open(server.endpoint, "/test/Watch", Empty(), Empty), list[None]()
    peer = responding_peer(server)
    with channels.mutex:
        rpc.on_next_change(lambda: changes.append(None))
    for _ in range(2):
        peer.send(frames.message(1, b""))
        peer.sync()
    with channels.mutex:
        assert len(changes) == 1


async def test_task_reads_a_response_while_the_pollers_thread_is_starved(channels, server):
    rpc = channels.open(server.endpoint, "/test/Watch", Empty(), Empty)
    peer = responding_peer(server)
    with poller.current().turn:
        peer.send(frames.message(1, b""))
        assert await responses.read(rpc, TIMEOUT_S) == Empty()


async def test_task_gets_a_response_that_arrived_while_its_event_loop_was_blocked_past_the_timeout(
    channels, server, monkeypatch
):
    rpc = channels.open(server.endpoint, "/test/Watch", Empty(), Empty)
    peer = responding_peer(server)

    def block_until_the_response_has_arrived(loop):
        peer.send(frames.message(1, b""))
        peer.sync()

    monkeypatch.setattr(polling, "attend", block_until_the_response_has_arrived)
    assert await responses.read(rpc, 0.0) == Empty()
