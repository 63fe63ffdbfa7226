"""Decides when a new state machine version takes effect. The version defines what log entries may contain and mean.

A leader raises the version only when every member has announced that it supports the new one. It does so with a
BeginEpoch entry for its current epoch. Until then any member can be downgraded. Afterwards, a node that does not
support the version stops at that entry and explains why.

An operator can hold the version back, so that every node can run a new release and still be downgraded. A node with
such a limit announces no more than that, exactly as an older release would.

A version in ON_DEMAND also waits until a caller needs it. Each envelope carries the newest version that its sender
supports and the version that its callers need. Releases that support only the first version send neither.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from lockd.machine import commands as c
from lockd.machine.state import State
from lockd.machine.versions import FIRST, ON_DEMAND
from lockd.raft.errors import Fatal


class VersionGate:
    """Tracks which state machine versions this node and its peers support and need."""

    def __init__(self, supported: int, limit: int = 0) -> None:
        self.supported = supported
        """The newest version that this node supports."""
        self._limit = limit
        self._announced: dict[int, tuple[int, int]] = {}
        """The (supported, wanted) versions that each connected peer has announced.

        A supported version of 0 means the first one, and a wanted version of 0 means none.
        """
        self._wanted: list[int] = []
        self.wanted = 0
        """The newest version that a caller of this node is waiting for, or 0."""

    @property
    def offered(self) -> int:
        """The newest version that this node lets the cluster enable. It still follows a newer one that is in force."""
        return min(self.supported, self._limit or self.supported)

    def note_peer(self, peer: int, supported: int, wanted: int) -> None:
        """Records the versions in a peer's envelope."""
        self._announced[peer] = supported, wanted

    def forget(self, peer: int) -> None:
        """Forgets a disconnected peer's versions, because it may come back with another release."""
        self._announced.pop(peer, None)

    def supported_by(self, peer: int) -> int:
        """Returns the newest version that a peer supports, or 0 if it has not announced one since it connected."""
        return (self._announced[peer][0] or FIRST) if peer in self._announced else 0

    @contextmanager
    def wanting(self, version: int) -> Iterator[None]:
        """Asks the leader to enable an on-demand version, for the duration of the block."""
        self._wanted.append(version)
        self.wanted = max(self._wanted)
        try:
            yield
        finally:
            self._wanted.remove(version)
            self.wanted = max(self._wanted, default=0)

    def agreed(self, others: Iterable[int]) -> int:
        """Returns the newest version that all these members support and that is either automatic or wanted.

        The result is 0 while any member has not announced its version.
        """
        supported = min([self.offered, *map(self.supported_by, others)])
        wanted = max([self.wanted, *[wanted for _, wanted in self._announced.values()]])
        while supported in ON_DEMAND and supported > wanted:
            supported -= 1
        return supported

    def check_entry(self, index: int, entry: c.Entry) -> None:
        """Raises Fatal if the entry enables a version that this node does not support."""
        if isinstance(entry, c.BeginEpoch) and entry.version > self.supported:
            raise Fatal(f"log entry {index} enables machine version {entry.version}; {_advice(self.supported)}")

    def check_state(self, state: State) -> None:
        """Raises Fatal if the state uses a version that this node does not support."""
        check_version(state.scalars.version, self.supported)


def check_version(version: int, supported: int) -> None:
    """Raises Fatal if the version of a state is newer than the supported one."""
    if version > supported:
        raise Fatal(f"this state has machine version {version}; {_advice(supported)}")


def _advice(supported: int) -> str:
    return f"this lockd supports up to {supported}. Upgrade this node. Its data is intact."
