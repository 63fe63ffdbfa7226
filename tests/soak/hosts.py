"""What befalls the hosts of nodes: clocks that jump, and a network that is slow."""

from contextlib import ExitStack
from pathlib import Path

from tests.support.cluster import Node, free_port
from tests.support.proxy import Proxy

FAKETIME = "/usr/lib/*/faketime/libfaketimeMT.so.1"
"""Of Debian's package libfaketime."""


class Clock:
    """The wall clock of a host. What runs `under` it sees its jumps within a second; other clocks do not jump."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.jump_to(0)

    @staticmethod
    def library() -> Path | None:
        """None: it is not installed."""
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
        """Of the right time."""
        new = self._file.with_suffix(".new")
        new.write_text(f"{ahead_s:+d}\n")
        new.replace(self._file)


class Detour:
    """Whoever wants to reach a node goes by ways that can be slow. The node has to be started anew, with `options`."""

    def __init__(self, node: Node) -> None:
        """The node does not run."""
        self._ways, self.options = list[Proxy](), list[str]()
        self._end = ExitStack()
        for option, port in (("--listen", node.port), ("--peer-listen", node.peer_port)):
            behind = free_port()
            self._ways.append(self._end.enter_context(Proxy(behind, port=port)))
            self.options += [option, f"{node.host}:{behind}"]

    def delay(self, seconds: float) -> None:
        """In each direction."""
        for way in self._ways:
            way.delay(seconds)

    def end(self) -> None:
        self._end.close()
