"""gRPC's server: what is read of a connection and of a call before our code sees it."""

from collections.abc import Sequence

import grpc

KEEPALIVE = (
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.min_recv_ping_interval_without_data_ms", 5_000),
    ("grpc.http2.max_ping_strikes", 0),
)
"""A connection whose other end has vanished breaks within 15 s, and what waits on it is withdrawn. Without
ping_timeout_ms gRPC waits a minute for the answer to a ping, whatever keepalive_timeout_ms says.
"""

MESSAGE_ROOM = 4
"""So many times limits.message_bytes are read, so that what is too long gets our answer; gRPC refuses the rest."""

IDLE = (
    ("grpc.server_handshake_timeout_ms", 10_000),
    ("grpc.max_connection_idle_ms", 300_000),
)
"""A connection that says nothing, or on which nothing is asked, is closed, so that others find room."""

ServerOptions = Sequence[tuple[str, int]]

CONNECTIONS: ServerOptions = (*KEEPALIVE, *IDLE)

PENDING = (
    ("grpc.server.max_pending_requests", 20_000),
    ("grpc.server.max_pending_requests_hard_limit", 40_000),
)
"""Calls that have arrived and were not taken up. Beyond it gRPC cancels some, whoever made them, without a reason; by
default from 1,000 on, which one client's burst reaches.
"""


def server(message_bytes: int, connections_max: int, options: ServerOptions = CONNECTIONS) -> grpc.aio.Server:
    """Without a port. message_bytes: the longest request that is looked at."""
    return grpc.aio.server(
        options=[
            ("grpc.so_reuseport", 0),
            ("grpc.max_receive_message_length", MESSAGE_ROOM * message_bytes),
            ("grpc.max_metadata_size", 16 * 1024),
            ("grpc.max_allowed_incoming_connections", connections_max),
            *options,
            *PENDING,
        ]
    )
