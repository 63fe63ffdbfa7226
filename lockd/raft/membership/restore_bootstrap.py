"""Starts a cluster that was restored from a backup.

`lockd restore` creates the store of one node (lockd/backup). The other nodes start empty, and fetch the state from it.
No node votes until all members have that state and nothing newer, which proves that nothing was ever acknowledged in
the new cluster. This is the rule for a new cluster (peer_reports.py) with another starting point. A node that finds
that the others have already moved on joins like a node that lost its store.

The restored node withholds the state until its grace period is over, so the cluster cannot start before then. The
period begins once all other members have answered, because a silent one may still be serving the old cluster. For the
same reason it begins again if the restored node restarts.

A restored node never joins members that have a log of their own, because the backup would overwrite their locks.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace

import structlog

from lockd.raft.compaction import Compaction
from lockd.raft.errors import Fatal
from lockd.raft.journal import RestorePoint
from lockd.raft.membership.grace import Grace
from lockd.raft.membership.members import Members
from lockd.raft.membership.peer_reports import FILES_DIFFER, QUERY_EVERY_S, PeerReports
from lockd.raft.peer_messages import Content, LogQuery, LogReport, SnapshotManifest
from lockd.raft.safeguards.peer_monitor import PeerMonitor
from lockd.raft.safeguards.problems import name_nodes

log = structlog.get_logger("lockd.raft.founding")

type Send = Callable[[int, Content], None]
type Fetch = Callable[[int, SnapshotManifest], None]


@dataclass(frozen=True)
class _Conflict:
    """These peers have a state other than the backup's, so the restored cluster can never start."""

    peers: list[int]


@dataclass(frozen=True)
class _Silent:
    """These peers have not answered, and may still be serving the old cluster."""

    peers: list[int]


@dataclass(frozen=True)
class _Started:
    """The restored cluster has started without this node."""


@dataclass(frozen=True)
class _Agreed:
    """Every peer has the backup's state, except for those that are still empty."""

    empty: list[int]


class RestoreBootstrap:
    """Distributes a backup's state to all members, and starts the cluster once they all have it."""

    def __init__(
        self, members: Members, peer_reports: PeerReports, compaction: Compaction, monitor: PeerMonitor, now: float
    ) -> None:
        self._monitor = monitor
        self._members, self._others, self._peer_reports = members, peer_reports.others, peer_reports
        self._journal, self._engine, self._compaction = members.journal, members.engine, compaction
        journal = members.journal
        self._ready_at = now + (journal.restored.quiet_ms / 1000 if journal.restored else 0.0)
        self._queried_at = float("-inf")
        self._reports: dict[int, tuple[int, LogReport]] = {}
        """The latest (term, report) from each peer."""
        self._last_logged = ""

    def remaining_ms(self, now: float) -> int:
        """Returns what is left of the grace period that this node times, or 0 if it times none."""
        return 0 if self._journal.joined else max(0, math.ceil(1000 * (self._ready_at - now)))

    def grace(self, now: float, connected: set[int]) -> Grace | None:
        """Returns the grace period that keeps this node from starting, whether it or a peer times that period."""
        if self._journal.joined:
            return None
        if remaining_ms := self.remaining_ms(now):
            return Grace(self._members.me, remaining_ms)
        statuses = sorted(self._monitor.statuses.items())
        return next(
            (Grace(peer, each.grace_ms) for peer, each in statuses if each.grace_ms and peer in connected), None
        )

    def shorten_grace(self, remaining_ms: int, now: float) -> None:
        """Makes the grace period end after `remaining_ms`. If the node restarts, it waits for that long again."""
        assert self._journal.restored is not None
        self._ready_at = now + remaining_ms / 1000
        self._journal.set_restored(replace(self._journal.restored, quiet_ms=remaining_ms))

    def answer(self, peer: int, report: LogReport, now: float, send: Send) -> None:
        """Answers a peer's LogQuery, adding the restore point if there is one. A node in its grace period stays
        silent.
        """
        journal, restored, origin = self._journal, self._journal.restored, None
        if restored:
            if now < self._ready_at and not journal.joined:
                return
            newest, origin = self._compaction.snapshots.newest, SnapshotManifest(restored.index, restored.term)
            if newest and (newest.index, newest.term) == (restored.index, restored.term):
                origin = newest
        send(peer, replace(report, restored=origin))

    def note(self, peer: int, term: int, report: LogReport) -> None:
        """Records a peer's report. A restored peer that has not started does not count as a cluster to join."""
        self._reports[peer] = term, report
        if self._journal.restored or not _is_restoring(report):
            self._peer_reports.note(peer, term, report)

    def step(self, now: float, send: Send, fetch: Fetch) -> bool:
        """Advances the bootstrap, and returns whether it governs this node, so that the ordinary join must not run.

        Raises Fatal if the restored cluster can never start.
        """
        for peer in self._monitor.identity.foreign:
            self._reports.pop(peer, None)
            self._peer_reports.forget(peer)
        restored = self._journal.restored
        if restored is None and not any(_is_restoring(report) for _, report in self._reports.values()):
            return False
        if now - self._queried_at >= QUERY_EVERY_S:
            self._queried_at = now
            for peer in sorted(self._others):
                send(peer, LogQuery())
        return self._step_empty(fetch) if restored is None else self._step_restored(restored, now)

    def on_snapshot_installed(self, manifest: SnapshotManifest, last_token: int) -> None:
        """Marks this node as restored if the snapshot just installed is the backup's state.

        Call this before the write that stores the snapshot.
        """
        origins = {_restore_point(report) for _, report in self._reports.values() if _is_restoring(report)}
        if not self._journal.joined and origins == {(manifest.index, manifest.term)}:
            self._journal.set_restored(RestorePoint(manifest.term, manifest.index))
            self._journal.set_restored_token(last_token)
            self._engine.abstain_through(manifest.term)
            self._reports.clear()

    def _step_empty(self, fetch: Fetch) -> bool:
        """Fetches the backup's state for an empty node, once every peer has reported either that state or nothing."""
        if any(not _is_restoring(report) and not _is_empty(report) for _, report in self._reports.values()):
            return False
        waiting = {peer: report.restored for peer, (_, report) in self._reports.items() if _is_restoring(report)}
        restore_points = {(each.index, each.term) for each in waiting.values() if each}
        if len(self._reports) == len(self._others) and len(restore_points) == 1:
            for peer, manifest in sorted(waiting.items()):
                if manifest and manifest.size and not self._compaction.snapshots.is_fetching:
                    fetch(peer, manifest)
        return True

    def _step_restored(self, restored: RestorePoint, now: float) -> bool:
        """Starts the cluster on a node with the backup's state, once every peer has reported the same state."""
        match self._survey(restored):
            case _Conflict(peers):  # This ignores the grace period, so that the operator does not learn it a day later.
                raise Fatal(self._conflict_message(peers))
            case _Silent(peers):
                self._ready_at = now + restored.quiet_ms / 1000
                self._log_once(f"restored: waiting for all members; missing: {name_nodes(peers)}")
            case _Started():
                return False
            case _Agreed(empty) if now >= self._ready_at:
                if restored.quiet_ms:  # A restart while the others fetch the state must not repeat the wait.
                    self.shorten_grace(0, now)
                if empty:
                    self._offer_state(empty)
                else:
                    self._start_cluster(restored)
        return True

    def _survey(self, restored: RestorePoint) -> _Conflict | _Silent | _Started | _Agreed:
        """Returns what the peers' reports mean for a restored node. It changes nothing."""
        reports = {peer: report for peer, (_, report) in self._reports.items()}
        # Only a peer that has heard from this node counts, so that two restored nodes both stop.
        foreign = self._monitor.identity.foreign & self._others & self._monitor.statuses.keys()
        if foreign and not any(not report.blank and _restore_point(report) for report in reports.values()):
            return _Conflict(sorted(foreign))  # A foreign peer has no report, so it would count as silent for ever.
        if silent := self._others - reports.keys():
            return _Silent(sorted(silent))
        same = {peer for peer, report in reports.items() if _restore_point(report) == (restored.index, restored.term)}
        if any(reports[peer].last_index > restored.index for peer in same):
            return _Started()  # The others may then have any log.
        empty = {peer for peer in self._others - same if _is_empty(reports[peer])}
        conflicting = self._others - same - empty
        return _Conflict(sorted(conflicting)) if conflicting else _Agreed(sorted(empty))

    def _offer_state(self, empty: list[int]) -> None:
        """Makes sure that there is a snapshot for the empty peers to fetch."""
        if self._compaction.snapshots.newest is None:
            self._compaction.request_snapshot()
        self._log_once(f"restored: sending the state to {name_nodes(empty)}")

    def _start_cluster(self, restored: RestorePoint) -> None:
        """Lets this node vote, unless a peer's configuration lists other members."""
        voters = self._others | {self._members.me}
        if differing := [peer for peer in self._others if self._reports[peer][1].members not in (voters, frozenset())]:
            self._log_once(FILES_DIFFER.format(name_nodes(differing)))
            return
        self._engine.abstain_through(max((term for term, _ in self._reports.values()), default=restored.term))
        self._members.join_by_node_id(voters)
        log.info("started a new cluster from a backup", members=sorted(voters))

    def _conflict_message(self, conflicting: list[int]) -> str:
        who, statuses = name_nodes(conflicting), self._monitor.statuses
        if all(peer in statuses and statuses[peer].is_restoring for peer in conflicting):
            return (
                f"this node and {who} were restored separately. Restore only one: empty the data directories of the "
                "others, and start all nodes again"
            )
        return (
            f"this node was restored from a backup, and {who} had locks before. To go back to the backup, stop all "
            "nodes and empty the data directories of the others. To keep the locks that they have, empty this node's"
        )

    def _log_once(self, text: str) -> None:
        """Logs a message unless the previous one was the same."""
        if self._last_logged != text:
            self._last_logged = text
            log.info(text)


def _is_restoring(report: LogReport) -> bool:
    """Returns whether a peer's status comes from a restored node whose cluster has not started yet."""
    return report.blank and report.restored is not None


def _restore_point(report: LogReport) -> tuple[int, int] | None:
    return (report.restored.index, report.restored.term) if report.restored else None


def _is_empty(report: LogReport) -> bool:
    return report.blank and report.last_index <= 1 and report.restored is None
