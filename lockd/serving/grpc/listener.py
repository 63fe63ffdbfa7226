"""Creates the gRPC server, with the limits and timeouts that gRPC enforces before a call reaches lockd's code."""

from collections.abc import Sequence

import grpc

KEEPALIVE = (
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
)
"""Options that close the connection of a vanished client within 15 s, which withdraws its waiting calls. Without
ping_timeout_ms, gRPC waits a minute for the answer to a ping, regardless of keepalive_timeout_ms.
"""

MESSAGE_SIZE_FACTOR = 4
"""gRPC accepts messages up to this multiple of `limits.message_bytes`, or of 1 MiB, so that lockd can answer most
oversized requests with its own error.
"""

IDLE = (
    ("grpc.server_handshake_timeout_ms", 10_000),
    ("grpc.max_connection_idle_ms", 300_000),
)
"""Options that close connections that never finish the handshake or stay idle, to free capacity for other clients."""

ServerOptions = Sequence[tuple[str, int]]

CONNECTIONS: ServerOptions = (*KEEPALIVE, *IDLE)

PENDING = (
    ("grpc.server.max_pending_requests", 20_000),
    ("grpc.server.max_pending_requests_hard_limit", 20_000),
)
"""Options that limit the calls that have arrived but are not being handled yet. Above the limit, gRPC cancels
new calls without a reason. Its default of 1,000 is low enough for one client's burst to reach. Each waiting call can
keep about 35 KB of a closed connection in memory.
"""

FLOW_CONTROL = (
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 256 * 1024),
)
"""Options for a fixed receive window. By default gRPC estimates one, with a ping after nearly every request of an
idle client. Without these pings and the clients' own, nodes with idle clients use about 12 % less CPU.
"""


def server(message_bytes: int, connections_max: int, options: ServerOptions = CONNECTIONS) -> grpc.aio.Server:
    """Creates a gRPC server that has no port yet. `message_bytes` is the size of the largest request that lockd
    accepts.
    """
    return grpc.aio.server(
        options=[
            ("grpc.so_reuseport", 0),
            ("grpc.max_receive_message_length", MESSAGE_SIZE_FACTOR * max(message_bytes, 2**20)),
            ("grpc.max_metadata_size", 16 * 1024),
            ("grpc.http2.max_ping_strikes", 0),  # Clients may send pings as often as they like.
            ("grpc.max_allowed_incoming_connections", connections_max),
            *options,
            *PENDING,
            *FLOW_CONTROL,
        ]
    )
