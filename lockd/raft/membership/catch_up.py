"""Handles the messages by which a node catches up outside of log replication: queries, reports and snapshots."""

from collections.abc import Coroutine

from lockd.raft.compaction import Compaction
from lockd.raft.engine.messages import SnapshotHeartbeat
from lockd.raft.membership.join import Joiner
from lockd.raft.membership.members import Members
from lockd.raft.membership.restore_bootstrap import RestoreBootstrap, Send
from lockd.raft.peer_messages import Content, LogQuery, LogReport, SnapshotManifest
from lockd.raft.ports import PeerLink
from lockd.raft.safeguards.divergence import Divergence
from lockd.raft.safeguards.peer_monitor import PeerMonitor
from lockd.raft.snapshot import LoadedSnapshot
from lockd.raft.tasks import Tasks


class CatchUp:
    """Routes queries, reports and snapshot manifests, and fetches a snapshot when the leader offers a newer one."""

    def __init__(
        self,
        members: Members,
        joiner: Joiner,
        compaction: Compaction,
        monitor: PeerMonitor,
        divergence: Divergence,
        link: PeerLink,
        send: Send,
        tasks: Tasks,
        now: float,
    ) -> None:
        self._members = members
        self._engine = members.engine
        self._journal = members.journal
        self._joiner = joiner
        self._snapshots = compaction.snapshots
        self._divergence = divergence
        self._link = link
        self._send = send
        self._tasks = tasks
        self.restore_bootstrap = RestoreBootstrap(members, joiner.reports, compaction, monitor, now)
        self.fetched: LoadedSnapshot | None = None
        """A fetched snapshot that is waiting for the replica to install it."""

    def step(self, now: float, connected: set[int]) -> None:
        """Advances the join of a node that does not vote yet, and removes an obsolete download. Called every tick."""
        if self._journal.joined and (removal := self._snapshots.discard_partial(self._journal.applied)):
            self._tasks.start(removal)
        if not self._journal.joined and not self.restore_bootstrap.step(now, self._send, self._fetch):
            self._joiner.step(now, connected)

    def take_fetched(self) -> LoadedSnapshot:
        """Returns the snapshot that is waiting to be installed, and allows another to be fetched."""
        snapshot = self.fetched
        assert snapshot is not None
        self.fetched = None
        return snapshot

    def on_message(self, peer: int, term: int, content: Content | None, now: float) -> None:
        """Handles a LogQuery, LogReport or SnapshotManifest that a peer sent in `term`."""
        match content:
            case LogReport() if self._journal.joined:
                self._engine.observe_term(term)
            case LogQuery(commit_index=commit_index, commit_term=commit_term):
                self._engine.observe_commit(commit_index, commit_term)
                self.restore_bootstrap.answer(peer, self._members.report(), now, self._send)
            case LogReport():
                if self._joiner.accept_report(peer, content):
                    self.restore_bootstrap.note(peer, term, content)
            case SnapshotManifest():
                self._on_manifest(peer, term, content)

    def _on_manifest(self, peer: int, term: int, manifest: SnapshotManifest) -> None:
        """Treats a leader's manifest as a heartbeat, and fetches the snapshot if it is ahead of the commit index.

        The reply acknowledges this node's commit index, because every leader has all committed entries.
        """
        self._engine.deliver(peer, term, SnapshotHeartbeat())
        if term != self._journal.term or not self._engine.accepts_leaders:
            return
        commit = self._journal.commit
        self._engine.acknowledge(peer, commit + 1, success=True)
        is_wanted = manifest.index > commit and not self._snapshots.is_fetching and self.fetched is None
        if is_wanted and self._divergence.accepts_copy_from(peer, manifest.sources):
            self._fetch(peer, manifest)

    def _fetch(self, peer: int, manifest: SnapshotManifest) -> None:
        self._tasks.start(self._finish_fetch(self._snapshots.fetch(self._link, peer, manifest)))

    async def _finish_fetch(self, fetching: Coroutine[None, None, LoadedSnapshot | None]) -> None:
        self.fetched = await fetching
        self._tasks.wake()
