"""Simulates network partitions with a TCP proxy between the clients and the test node.

A cut proxy forwards nothing and reports no error, like a network that drops packets. Data stays buffered until the
proxy is healed. A real node drops a silent connection after its keepalive timeout, and the proxy does the same by the
manual clock.
"""

import asyncio

from lockd.serving.grpc.listener import KEEPALIVE
from lockd.testing.manual_clock import ManualClockLoop

HOST = "127.0.0.1"
KEEPALIVE_TIMEOUT_S = sum(dict(KEEPALIVE)[f"grpc.keepalive_{part}_ms"] for part in ("time", "timeout")) / 1000


class _End(asyncio.Protocol):
    """One side of a proxied connection. It forwards the data that it receives to the other side."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: _End | None = None
        self.is_paused = True
        self._is_full = False  # the other end's buffer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._update_reading()

    def pause(self, is_paused: bool) -> None:
        self.is_paused = is_paused
        self._update_reading()

    def data_received(self, data: bytes) -> None:
        if self.other is not None and self.other.transport is not None:
            self.other.transport.write(data)

    def pause_writing(self) -> None:
        if self.other is not None:
            self.other._set_full(True)

    def resume_writing(self) -> None:
        if self.other is not None:
            self.other._set_full(False)

    def connection_lost(self, _error: Exception | None) -> None:
        self.transport = None
        if self.other is not None and self.other.transport is not None and not self.other.is_paused:
            self.other.transport.close()

    def drop(self) -> None:
        if self.transport is not None:
            self.transport.abort()

    def _set_full(self, is_full: bool) -> None:
        self._is_full = is_full
        self._update_reading()

    def _update_reading(self) -> None:
        if self.transport is None:
            return
        if self.is_paused or self._is_full:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()


class _Pipe:
    """Pairs a client's connection to the proxy with the proxy's connection to the node."""

    def __init__(self) -> None:
        self.client, self.node = _End(), _End()
        self.client.other, self.node.other = self.node, self.client

    @property
    def is_closed(self) -> bool:
        return self.client.transport is None and self.node.transport is None

    @property
    def peer(self) -> str:
        """The address under which the node sees this connection, or an empty string if it is not connected."""
        if self.node.transport is None:
            return ""
        return f"{HOST}:{self.node.transport.get_extra_info('sockname')[1]}"

    def pause(self) -> None:
        self.client.pause(True)
        self.node.pause(True)

    def resume(self) -> None:
        self.client.pause(False)
        self.node.pause(False)
        if self.node.transport is None:
            self.client.drop()

    def drop(self) -> None:
        self.client.drop()
        self.node.drop()


class TcpProxy:
    """Listens on its own port and forwards connections to the node, until it is cut."""

    def __init__(self, loop: ManualClockLoop) -> None:
        self.port = 0
        self.is_cut = False
        self.timed_out: list[str] = []
        """The addresses of connections that timed out during a partition, which the node may not have noticed yet."""
        self._loop = loop
        self.node_port = 0
        """The node's port, to which new connections are forwarded."""
        self._pipes: list[_Pipe] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None
        self._timeout: asyncio.TimerHandle | None = None

    @property
    def endpoint(self) -> str:
        return f"{HOST}:{self.port}"

    async def open(self) -> None:
        self._server = await self._loop.create_server(self._accept, HOST, 0)
        self.port = self._server.sockets[0].getsockname()[1]

    def cut(self) -> None:
        if not self.is_cut:
            self.is_cut = True
            self._timeout = self._loop.call_on_clock(KEEPALIVE_TIMEOUT_S, self._time_out)
            for pipe in self._pipes:
                pipe.pause()

    def heal(self) -> None:
        if self.is_cut:
            self.is_cut = False
            if self._timeout is not None:
                self._timeout.cancel()
            for pipe in self._pipes:
                pipe.resume()

    async def close(self) -> None:
        """Stops listening and aborts all connections, including those that are still being set up."""
        if self._server is not None:
            # asyncio leaks a socket if its server closes between accepting it and creating its transport.
            self._loop.remove_reader(self._server.sockets[0])
            await asyncio.sleep(0)
            self._server.close()
        await asyncio.gather(*self._tasks)
        self.drop()

    def drop(self) -> None:
        """Aborts all current connections."""
        for pipe in self._pipes:
            pipe.drop()

    def _accept(self) -> _End:
        self._pipes = [pipe for pipe in self._pipes if not pipe.is_closed]
        pipe = _Pipe()
        task = self._loop.create_task(self._connect(pipe))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return pipe.client

    async def _connect(self, pipe: _Pipe) -> None:
        """Connects a new client to the node.

        The node's initial HTTP/2 frames pass even through a cut proxy, because without them the client's channel would
        give up on the connection after a real-time timeout.
        """
        try:
            await self._loop.create_connection(lambda: pipe.node, HOST, self.node_port)
        except OSError:  # the node has stopped
            pipe.client.drop()
            return
        self._pipes.append(pipe)
        pipe.node.pause(False)
        if not self.is_cut:
            pipe.client.pause(False)

    def _time_out(self) -> None:
        for pipe in self._pipes:
            if pipe.peer:
                self.timed_out.append(pipe.peer)
            pipe.node.drop()
