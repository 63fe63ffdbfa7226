"""Tests that the in-process node accepts the keepalive pings of a quiet client, as a real node does."""

import socket

from tests.suites.fuzz.frames import GOAWAY, OPENING, PING, frame
from tests.support.eventually import TIMEOUT_S

PINGS = 10
"""By default, gRPC closes a connection after three pings that come too soon."""


def test_in_process_server_answers_every_ping(lockd_server):
    host, _, port = lockd_server.endpoint.rpartition(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as connection, connection.makefile("rb") as replies:
        connection.sendall(OPENING)
        for _ in range(PINGS):
            connection.sendall(frame(PING, payload=bytes(8)))
            kind = None
            while kind != PING:
                header = replies.read(9)
                kind, payload = header[3], replies.read(int.from_bytes(header[:3], "big"))
                assert kind != GOAWAY, payload
