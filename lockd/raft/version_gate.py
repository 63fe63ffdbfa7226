"""Which machine version is in force: what the entries of this log may say, and what they mean.

A member with an older lockd does not know what a newer one brings. So a leader raises the version once every member has
said that it knows the next one, with a BeginEpoch of its own epoch that names it. A member that does not know it stops
there, and says why. Until then any member may go back to the older release.

A version in ON_DEMAND also waits until a caller needs it. A follower tells the leader so in its envelopes.

Each envelope says which version its sender knows. Releases that know only the first version say nothing.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from lockd.machine import commands as c
from lockd.machine.state import State
from lockd.machine.versions import FIRST, ON_DEMAND
from lockd.raft.errors import Fatal


class Gate:
    def __init__(self, knows: int) -> None:
        """knows: the newest version that this node knows."""
        self.knows = knows
        self.said: dict[int, tuple[int, int]] = {}
        """By peer, over its present connection: the newest version that it knows (0: the first), and the one that
        somebody waits for there (0: none).
        """
        self._wanted: list[int] = []
        self.wanted = 0
        """The version that somebody waits for at this node; 0: none."""

    def forget(self, peer: int) -> None:
        """Its connection ended: it may come back with another release."""
        self.said.pop(peer, None)

    def known_by(self, peer: int) -> int:
        """The newest version that this peer knows; 0: it has not said so over its present connection."""
        return (self.said[peer][0] or FIRST) if peer in self.said else 0

    def older(self, version: int, others: Iterable[int]) -> list[int]:
        """Which of the others have said that they do not know this version."""
        return [peer for peer in sorted(others) if 0 < self.known_by(peer) < version]

    @contextmanager
    def wanting(self, version: int) -> Iterator[None]:
        """Meanwhile somebody waits for this version to take effect."""
        self._wanted.append(version)
        self.wanted = max(self._wanted)
        try:
            yield
        finally:
            self._wanted.remove(version)
            self.wanted = max(self._wanted, default=0)

    def agreed(self, others: Iterable[int]) -> int:
        """The newest version that may take effect: this node and all the others know it, and it does so by itself or is
        wanted. 0 while one of them has not said what it knows.
        """
        known = min([self.knows, *map(self.known_by, others)])
        wanted = max([self.wanted, *[wanted for _, wanted in self.said.values()]])
        while known in ON_DEMAND and known > wanted:
            known -= 1
        return known

    def check_entry(self, index: int, entry: c.Entry) -> None:
        """Raises Fatal for one that raises the version to a newer one than this node knows."""
        if isinstance(entry, c.BeginEpoch) and entry.version > self.knows:
            raise Fatal(f"log entry {index} begins an epoch of machine version {entry.version}; {self._knows_up_to}")

    def check_state(self, state: State) -> None:
        """Raises Fatal for one to which the rules of a newer version apply."""
        if state.scalars.version > self.knows:
            raise Fatal(f"this state is of machine version {state.scalars.version}; {self._knows_up_to}")

    @property
    def _knows_up_to(self) -> str:
        return f"this lockd knows up to {self.knows}. Upgrade this node."
