"""A way to a node that can be made to go silent or slow.

Connections go silent as by a NAT that has forgotten them, or a VPN that was dialled anew: neither end is told, and
those that are made later work.
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Self


class _Pair:
    def __init__(self, *ends: socket.socket) -> None:
        self.ends = ends
        self.is_silent = False

    def close(self) -> None:
        for end in self.ends:
            end.close()

    def shut(self) -> None:
        for end in self.ends:
            with suppress(OSError):  # the other end was first
                end.shutdown(socket.SHUT_RDWR)


class Way:
    """A TCP proxy on loopback. connections: how many it has passed on. delay_s: how long data takes, at least."""

    def __init__(self, to_port: int, *, port: int = 0) -> None:
        """port: its own; any that is free unless given."""
        self.delay_s = 0.0
        self._to_port, self._is_blocked = to_port, False
        self._is_over = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", port))
        self.port: int = self._listener.getsockname()[1]
        self._pairs: list[_Pair] = []
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._is_over.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self._listener.close()
        for pair in self._pairs:
            pair.shut()
        for thread in self._threads[1:]:
            thread.join()
        for pair in self._pairs:
            pair.close()

    @property
    def connections(self) -> int:
        return len(self._pairs)

    def silence(self) -> None:
        """Nothing passes any more by the connections that there are now."""
        for pair in self._pairs:
            pair.is_silent = True

    @contextmanager
    def blocked(self) -> Iterator[None]:
        """Drop all data, on new connections too, as a firewall does. At the end those connections are closed."""
        self._is_blocked = True
        self.silence()
        try:
            yield
        finally:
            self._is_blocked = False
            for pair in self._pairs:
                if pair.is_silent:
                    pair.shut()

    def _accept(self) -> None:
        while True:
            try:
                here, _ = self._listener.accept()
            except OSError:
                return
            try:
                there = socket.create_connection(("127.0.0.1", self._to_port))
            except OSError:
                here.close()
                continue
            pair = _Pair(here, there)
            self._pairs.append(pair)
            pair.is_silent |= self._is_blocked
            for ends in ((here, there), (there, here)):
                thread = threading.Thread(target=self._pass, args=(pair, *ends), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _pass(self, pair: _Pair, source: socket.socket, sink: socket.socket) -> None:
        try:
            while data := source.recv(65536):
                if self.delay_s:
                    self._is_over.wait(self.delay_s)
                if not pair.is_silent:
                    sink.sendall(data)
        except OSError:
            pass  # one end is gone
        if not pair.is_silent:
            pair.shut()
