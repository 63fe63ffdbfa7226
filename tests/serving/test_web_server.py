"""Tests how the HTTP server accepts connections."""

import socket

from lockd.serving.http.web_server import WebServer


async def app(_scope: object, _receive: object, _send: object) -> None:
    """An ASGI application that these tests never call."""


def test_accepted_connections_have_tcp_nodelay() -> None:
    with socket.create_server(("127.0.0.1", 0)) as sock:
        WebServer(app, sock, None, 1)
        with socket.create_connection(sock.getsockname()), sock.accept()[0] as accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


async def test_server_accepts_connections_as_soon_as_start_returns() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        listener = WebServer(app, sock, None, 1)
        listener.start()
        socket.create_connection(sock.getsockname()).close()  # before the event loop runs again
        await listener.stop()
