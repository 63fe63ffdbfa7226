"""Opens connections, calls, waits, watches and sessions on every port of a real node, and ends them in every way.

Each function in CLIENT_VISITS and PEER_VISITS is one such visit. It uses connections and lock names of its own.
"""

import hashlib
import json
import queue
import socket
import ssl
import struct
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from typing import Any

import grpc

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto.lockd_pb2_grpc import AccessServiceStub, LockServiceStub
from tests.suites.redis_clients.nodes import HOST, RedisCluster
from tests.support.cluster import new_secret
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

LONG_MS = 120_000
SHORT_MS = 100
TTL_MIN_MS = 2000


class AllPortsCluster(RedisCluster):
    """A cluster in which every node also serves HTTP and Redis clients."""

    @cached_property
    def http_ports(self) -> dict[int, int]:
        return {id: free_port() for id in self.nodes}

    def command(self, id: int) -> list[str]:
        return [*super().command(id), "--http", f"{HOST}:{self.http_ports[id]}"]


class Visitor:
    """Connects to the ports of one node. A visit calls `linger` while the thing that it will end is still open."""

    def __init__(self, cluster: AllPortsCluster, id: int, linger: Callable[[], object]) -> None:
        self.linger = linger
        self.client = partial(cluster.client, id, timeout=TIMEOUT_S)
        self.ports = {
            "grpc": cluster.nodes[id].port,
            "http": cluster.http_ports[id],
            "redis": cluster.redis_ports[id],
            "peer": cluster.nodes[id].peer_port,
        }
        self.secret = ""
        self.tls: ssl.SSLContext | None = None
        if "tls" in cluster.settings:
            self.secret = cluster.secured.secret("admin")
            self._ca = cluster.secured.authority.ca.read_bytes()
            self.tls = ssl.create_default_context(cadata=self._ca.decode())

    def tcp(self, port: str) -> socket.socket:
        return socket.create_connection((HOST, self.ports[port]), TIMEOUT_S)

    def connect(self, port: str) -> socket.socket:
        """Connects to a port, with TLS if the node uses it."""
        return self.tls.wrap_socket(self.tcp(port), server_hostname=HOST) if self.tls else self.tcp(port)

    def http(self, request: str, secret: str = "", **fields: object) -> socket.socket:
        """Sends a request such as `GET /` on a new connection, with the fields as its JSON body."""
        body = json.dumps(fields) if fields else ""
        lines = [f"{request} HTTP/1.1", f"Host: {HOST}", "Content-Type: application/json"]
        if self.tls:
            lines.append(f"Authorization: Bearer {secret or self.secret}")
        connection = self.connect("http")
        connection.sendall("\r\n".join([*lines, f"Content-Length: {len(body)}", "", body]).encode())
        return connection

    def redis(self) -> socket.socket:
        connection = self.connect("redis")
        connection.sendall(_resp(f"AUTH {self.secret}" if self.tls else "PING"))
        _expect(connection, b"+")
        return connection

    def channel(self, secret: str = "") -> grpc.Channel:
        endpoint = f"{HOST}:{self.ports['grpc']}"
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        if not self.tls:
            return grpc.insecure_channel(endpoint, options)
        token = grpc.access_token_call_credentials(secret or self.secret)
        credentials = grpc.composite_channel_credentials(grpc.ssl_channel_credentials(self._ca), token)
        return grpc.secure_channel(endpoint, credentials, options)

    @contextmanager
    def stub(self, secret: str = "") -> Iterator[Any]:
        with self.channel(secret) as channel:
            yield LockServiceStub(channel)


class _Contest:
    """Holds a lock, and has a second session in which a visit can wait for it."""

    def __init__(self, stub: Any) -> None:
        self.stub = stub
        self.name = _new_name()
        self.session = stub.OpenSession(pb.OpenSessionRequest(ttl_ms=LONG_MS)).session_id
        self._token = stub.Lock(pb.LockRequest(name=self.name, ttl_ms=LONG_MS)).token

    def request(self, wait_ms: int = LONG_MS) -> pb.LockRequest:
        return pb.LockRequest(name=self.name, session_id=self.session, wait_ms=wait_ms)

    def wait_for_waiters(self, count: int) -> None:
        eventually(lambda: self.stub.Get(pb.GetRequest(name=self.name)).waiters_count == count)

    def release(self) -> None:
        self.stub.Unlock(pb.UnlockRequest(token=self._token))

    def close_session(self) -> None:
        self.stub.CloseSession(pb.CloseSessionRequest(session_id=self.session))


@contextmanager
def _contest(visitor: Visitor) -> Iterator[_Contest]:
    with visitor.stub() as stub:
        contest = _Contest(stub)
        yield contest
        contest.wait_for_waiters(0)
        contest.close_session()
        contest.release()


@contextmanager
def _stream(stub: Any, request: pb.LockRequest) -> Iterator[Any]:
    """Sends a request on a new stream, and closes the client's side of it at the end of the block."""
    messages: queue.SimpleQueue[pb.StreamRequest | None] = queue.SimpleQueue()
    messages.put(pb.StreamRequest(operations=[pb.Operation(id=1, lock=request)]))
    try:
        yield stub.Stream(iter(messages.get, None))
    finally:
        messages.put(None)


def _new_name() -> str:
    return f"visits/{uuid.uuid4()}"


def _resp(command: str) -> bytes:
    words = command.split()
    return "".join([f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]).encode()


def _expect(connection: socket.socket, text: bytes) -> None:
    """Reads until this text has arrived."""
    received = b""
    while text not in received:
        part = connection.recv(65536)
        assert part, f"the connection ended without {text!r}, after {received[-200:]!r}"
        received += part


# ---- ways to end a connection

Ending = Callable[[socket.socket], None]


def _close(connection: socket.socket) -> None:
    with suppress(OSError):  # The node may have closed it first.
        if isinstance(connection, ssl.SSLSocket):
            connection.unwrap()
        connection.shutdown(socket.SHUT_WR)
        while connection.recv(65536):
            pass


def _reset(connection: socket.socket) -> None:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def _send_malformed_input(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.sendall(b"*\xff\xff\xff\xff\r\n\r\n")
    _close(connection)


ENDINGS = {"closed": _close, "reset": _reset, "malformed": _send_malformed_input}


# ---- visits


def _silent_connection(port: str, end: Ending, visitor: Visitor) -> None:
    with visitor.tcp(port) as connection:
        visitor.linger()
        end(connection)


def _redis_lock(end: Ending, visitor: Visitor) -> None:
    name = _new_name()
    with visitor.redis() as connection:
        connection.sendall(_resp(f"SET {name} me NX PX {LONG_MS}"))
        _expect(connection, b"+OK")
        visitor.linger()
        connection.sendall(_resp(f"DEL {name}") + _resp("NOSUCH"))
        _expect(connection, b"unknown command")
        end(connection)


def _redis_command_in_flight(end: Ending, visitor: Visitor) -> None:
    with visitor.redis() as connection:
        visitor.linger()
        connection.sendall(_resp(f"SET {_new_name()} me NX PX {TTL_MIN_MS}"))
        end(connection)


def _http_request(request: str, answer: bytes, end: Ending, visitor: Visitor) -> None:
    with visitor.http(request) as connection:
        _expect(connection, answer)
        visitor.linger()
        end(connection)


def _abandoned_http_wait(end: Ending, visitor: Visitor) -> None:
    with _contest(visitor) as contest, _http_wait(visitor, contest) as connection:
        contest.wait_for_waiters(1)
        visitor.linger()
        end(connection)


def _http_wait(visitor: Visitor, contest: _Contest) -> socket.socket:
    return visitor.http("POST /v1/lock", name=contest.name, sessionId=contest.session, waitMs=LONG_MS)


def _answered_waits(end: Callable[[_Contest], None], visitor: Visitor) -> None:
    """Waits in a unary call, on a stream and over HTTP, until `end` makes the node answer."""
    with _contest(visitor) as contest:
        call = contest.stub.Lock.future(contest.request())
        contest.wait_for_waiters(1)
        visitor.linger()
        end(contest)
        call.exception()

    with _contest(visitor) as contest:
        with _stream(contest.stub, contest.request()) as stream:
            contest.wait_for_waiters(1)
            visitor.linger()
            end(contest)
        list(stream)

    with _contest(visitor) as contest, _http_wait(visitor, contest) as connection:
        contest.wait_for_waiters(1)
        visitor.linger()
        end(contest)
        _expect(connection, b"}")


def _timed_out_waits(visitor: Visitor) -> None:
    with _contest(visitor) as contest:
        assert contest.stub.Lock(contest.request(SHORT_MS)).outcome == pb.TIMED_OUT
        contest.stub.Lock.future(contest.request(), timeout=3 * SHORT_MS / 1000).exception()


@contextmanager
def _long_calls(visitor: Visitor, contest: _Contest, secret: str = "") -> Iterator[list[Any]]:
    """Yields a unary wait, a stream with a wait, and a watch. Their channel closes at the end of the block."""
    request = pb.LockRequest(name=contest.name, ttl_ms=TTL_MIN_MS, wait_ms=LONG_MS)
    with visitor.stub(secret) as stub, _stream(stub, request) as stream:
        wait = stub.Lock.future(request)
        watch = stub.Watch(pb.WatchRequest(prefix=contest.name))
        next(watch)
        contest.wait_for_waiters(2)
        visitor.linger()
        yield [wait, stream, watch]


def _cancelled_calls(visitor: Visitor) -> None:
    with _contest(visitor) as contest, _long_calls(visitor, contest) as calls:
        for call in calls:
            call.cancel()
        contest.wait_for_waiters(0)


def _disconnected_calls(visitor: Visitor) -> None:
    with _contest(visitor) as contest, _long_calls(visitor, contest):
        pass


def _revoked_calls(visitor: Visitor) -> None:
    if not visitor.tls:
        return  # The node has no access tokens.
    secret = new_secret()
    request = pb.CreateTokenRequest(name="guest", role=pb.LOCK, secret_sha256=hashlib.sha256(secret.encode()).digest())
    with visitor.channel() as channel, _contest(visitor) as contest:
        access = AccessServiceStub(channel)
        token_id = access.CreateToken(request).token_id
        with visitor.http(f"GET /v1/watch?prefix={contest.name}", secret) as events:
            _expect(events, b"data:")
            with _long_calls(visitor, contest, secret) as (wait, stream, watch):
                access.RevokeToken(pb.RevokeTokenRequest(token_id=token_id))
                assert wait.exception() or wait.result().outcome == pb.CANCELLED  # The leader may cancel it first.
                for call in stream, watch:
                    with suppress(grpc.RpcError):
                        list(call)
            _expect(events, b"event: problem")


def _refused_calls(visitor: Visitor) -> None:
    invalid = pb.LockRequest(name=_new_name(), ttl_ms=1)
    with visitor.stub() as stub:
        assert stub.Lock.future(invalid).code() == grpc.StatusCode.INVALID_ARGUMENT
        with _stream(stub, invalid) as stream:
            assert next(stream).results[0].HasField("error")
            visitor.linger()

    with visitor.redis() as connection:
        visitor.linger()
        connection.sendall(_resp(f"SET {'too-long' * 1000} me NX PX {LONG_MS}"))
        _expect(connection, b"-")


def _expired_session(visitor: Visitor) -> None:
    with _contest(visitor) as contest:
        stub = contest.stub
        session = stub.OpenSession(pb.OpenSessionRequest(ttl_ms=TTL_MIN_MS)).session_id
        assert stub.Lock.future(pb.LockRequest(name=contest.name, session_id=session, wait_ms=LONG_MS)).exception()


def _python_client(visitor: Visitor) -> None:
    with visitor.client() as client, client.lock(_new_name(), ttl=LONG_MS / 1000, reentrant=True):
        visitor.linger()


_CONNECTIONS: dict[str, Callable[[Ending, Visitor], None]] = {
    **{f"silent {port} connection": partial(_silent_connection, port) for port in ("grpc", "http", "redis")},
    "redis lock": _redis_lock,
    "redis command in flight": _redis_command_in_flight,
    "http read": partial(_http_request, "GET /v1/is-locked?name=a", b"}"),
    "http error": partial(_http_request, "GET /v1/is-locked?name=", b"}"),
}

CLIENT_VISITS: dict[str, Callable[[Visitor], None]] = {
    **{f"{what}, {how}": partial(visit, end) for what, visit in _CONNECTIONS.items() for how, end in ENDINGS.items()},
    "http watch, closed": partial(_http_request, "GET /v1/watch?prefix=visits/", b"data:", _close),
    "http watch, reset": partial(_http_request, "GET /v1/watch?prefix=visits/", b"data:", _reset),
    "http wait, closed": partial(_abandoned_http_wait, _close),
    "http wait, reset": partial(_abandoned_http_wait, _reset),
    "waits, granted": partial(_answered_waits, _Contest.release),
    "waits, session closed": partial(_answered_waits, _Contest.close_session),
    "waits, timed out": _timed_out_waits,
    "long calls, cancelled": _cancelled_calls,
    "long calls, disconnected": _disconnected_calls,
    "long calls, token revoked": _revoked_calls,
    "refused calls": _refused_calls,
    "expired session": _expired_session,
    "python client": _python_client,
}

PEER_VISITS: dict[str, Callable[[Visitor], None]] = {
    f"silent peer connection, {how}": partial(_silent_connection, "peer", end) for how, end in ENDINGS.items()
}
