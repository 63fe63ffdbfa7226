"""Handles the messages by which a node catches up outside of log replication: queries, reports and snapshots."""

from collections.abc import Coroutine

from lockd.raft.compaction import Compaction
from lockd.raft.membership.join import Entering
from lockd.raft.membership.members import Members
from lockd.raft.membership.restore_bootstrap import Founding, Say
from lockd.raft.peer_messages import Ask, Content, Manifest, Report
from lockd.raft.ports import Link
from lockd.raft.safeguards.peer_monitor import PeerMonitor
from lockd.raft.snapshot import Body
from lockd.raft.tasks import Tasks


class CatchingUp:
    """Routes queries, reports and snapshot manifests, and fetches a snapshot when the leader offers a newer one."""

    def __init__(
        self,
        members: Members,
        entering: Entering,
        compaction: Compaction,
        monitor: PeerMonitor,
        link: Link,
        say: Say,
        tasks: Tasks,
        now: float,
    ) -> None:
        self._members, self._engine, self._journal = members, members.engine, members.journal
        self._entering, self._snapshots = entering, compaction.snapshots
        self._link, self._say, self._tasks = link, say, tasks
        self.founding = Founding(members, entering.reports, compaction, monitor, now)
        self.fetched: Body | None = None
        """A fetched snapshot that is waiting for the replica to install it."""

    def step(self, now: float, connected: set[int]) -> None:
        """Advance the join of a node that does not vote yet, and remove an obsolete download. Called every tick."""
        if self._journal.joined and (removal := self._snapshots.discard_partial(self._journal.applied)):
            self._tasks.start(removal)
        if not self._journal.joined and not self.founding.decides(now, self._say, self._fetch):
            self._entering.step(now, connected)

    def hear(self, peer: int, term: int, content: Content | None, now: float) -> None:
        """Handles a LogQuery, LogReport or SnapshotManifest that a peer sent in `term`."""
        match content:
            case Report() if self._journal.joined:
                self._engine.hear_of(term)
            case Ask(committed=committed, committed_term=its_term):
                self._engine.hear_committed(committed, its_term)
                self.founding.answer(peer, self._members.report(), now, self._say)
            case Report():
                if self._entering.heeds(peer, content):
                    self.founding.note(peer, term, content)
            case Manifest():
                self._consider(peer, term, content)

    def _consider(self, peer: int, term: int, manifest: Manifest) -> None:
        """Treats a leader's manifest as a heartbeat, and fetches the snapshot if it is ahead of the commit index.

        The reply acknowledges this node's commit index, because every leader has all committed entries.
        """
        self._engine.deliver(peer, term, {"type": "append_entries", "term": term, "serialized": None})
        if term < self._journal.term or not self._engine.hears_leaders:
            return
        commit = self._journal.commit
        self._engine.acknowledge(peer, commit + 1, success=True)
        if manifest.index > commit and not self._snapshots.is_fetching and self.fetched is None:
            self._fetch(peer, manifest)

    def _fetch(self, peer: int, manifest: Manifest) -> None:
        self._tasks.start(self._keep(self._snapshots.fetch(self._link, peer, manifest)))

    async def _keep(self, fetching: Coroutine[None, None, Body | None]) -> None:
        self.fetched = await fetching
        self._tasks.wake()
