"""Simulates faults of the hosts that nodes run on: clocks that jump and networks that are slow."""

from contextlib import ExitStack
from pathlib import Path

from tests.support.cluster import Node
from tests.support.ports import free_port
from tests.support.proxy import Proxy

FAKETIME = "/usr/lib/*/faketime/libfaketimeMT.so.1"
"""The path pattern of the library that Debian's libfaketime package installs."""


class Clock:
    """Fakes the wall clock of a process that is started under the command `under`.

    The process sees each jump within a second. Its monotonic clock does not jump.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self.jump_to(0)

    @staticmethod
    def library() -> Path | None:
        """Returns the path of libfaketime, or None if it is not installed."""
        return next(Path("/").glob(FAKETIME[1:]), None)

    @property
    def under(self) -> list[str]:
        settings = {
            "LD_PRELOAD": self.library(),
            "FAKETIME_TIMESTAMP_FILE": self._file,
            "FAKETIME_CACHE_DURATION": 1,
            "FAKETIME_DONT_FAKE_MONOTONIC": 1,
        }
        return ["env", *(f"{name}={value}" for name, value in settings.items())]

    def jump_to(self, ahead_s: int) -> None:
        """Sets the clock this many seconds ahead of the real time."""
        new = self._file.with_suffix(".new")
        new.write_text(f"{ahead_s:+d}\n")
        new.replace(self._file)


class ProxiedPorts:
    """Puts proxies on a stopped node's client and peer ports, so that its traffic can be delayed.

    The node must then be started with `options`, which make it listen behind the proxies.
    """

    def __init__(self, node: Node) -> None:
        self._proxies, self.options = list[Proxy](), list[str]()
        self._end = ExitStack()
        for option, port in (("--listen", node.port), ("--peer-listen", node.peer_port)):
            behind = free_port()
            self._proxies.append(self._end.enter_context(Proxy(behind, port=port)))
            self.options += [option, f"{node.host}:{behind}"]

    def delay(self, seconds: float) -> None:
        """Delays the node's incoming connections by this long in each direction."""
        for proxy in self._proxies:
            proxy.delay(seconds)

    def end(self) -> None:
        self._end.close()
