"""Notices a peer whose store has gone back in time, for example to a snapshot of its virtual machine.

Such a node has forgotten votes and acknowledgements that others rely on. Raft cannot see that, because the store is
consistent in itself. So each store counts its synced writes, and each envelope carries the count. A store never
legitimately holds a lower count than it has announced.

The counts of peers are kept in memory only, so a node notices a rollback if it has run since it heard the higher count.
"""

from dataclasses import dataclass, field

from lockd.machine.members import DRAWN
from lockd.raft.peer_messages import Origin


@dataclass(slots=True)
class _Peer:
    life: int = 0
    """The peer's most recently seen incarnation."""
    disk: int = 0
    """The last storage ID that voted by node ID alone, as stores do until the log lists the members."""
    writes: dict[int, tuple[int, int]] = field(default_factory=dict)
    """For each storage ID, the incarnation that announced the highest write count, and that count."""
    replaced_disks: set[int] = field(default_factory=set)
    rolled_back_life: int = 0


class RollbackDetector:
    """Remembers the highest write count of each peer's store, and flags a peer that announces a lower one."""

    def __init__(self) -> None:
        self._peers: dict[int, _Peer] = {}
        self.rolled_back = set[int]()
        """The peers whose current process runs on a store that has lost writes."""

    def life_of(self, node: int) -> int:
        """Returns the peer's most recently seen incarnation, or 0."""
        return self._peers[node].life if node in self._peers else 0

    def note_foreign(self, node: int, life: int) -> None:
        """Record that a process of another cluster runs under this node ID. Its counts mean nothing here."""
        self._peers.setdefault(node, _Peer()).life = life
        self.rolled_back.discard(node)

    def note(self, node: int, disk: int, origin: Origin, *, is_member: bool) -> None:
        """Compare an envelope's count with the highest one so far. Envelopes must be given in the order of sending.

        Only the counts of a known member are remembered. Those of a foreign node or a clone would accuse the real one.
        """
        peer = self._peers.get(node) or self._peers.setdefault(node, _Peer())
        peer.life = life = origin.life
        if not life:  # an earlier release does not count its writes
            self.rolled_back.discard(node)
            if is_member:
                del self._peers[node]
            return
        last_life, highest = peer.writes.get(disk, (life, 0))
        # A new process is judged by the count that it found, since its own writes could hide a short rollback.
        writes = origin.writes if life == last_life else origin.writes_at_start
        if writes < highest or disk in peer.replaced_disks or life == peer.rolled_back_life:
            peer.rolled_back_life = life
            self.rolled_back.add(node)
            return
        self.rolled_back.discard(node)
        if not is_member:
            return
        peer.writes[disk] = life, origin.writes
        if disk != peer.disk and disk < DRAWN:
            if peer.disk:
                peer.replaced_disks.add(peer.disk)
            peer.disk = disk
