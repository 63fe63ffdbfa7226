"""Starts a cluster that was restored from a backup.

`lockd restore` creates the store of one node (lockd/backup). The other nodes start empty, and fetch the state from it.
No node votes until all members have that state and nothing newer, which proves that nothing was ever acknowledged in
the new cluster. This is the rule for a new cluster (peer_reports.py) with another starting point. A node that finds
that the others have already moved on joins like a node that lost its store.

A restored node never joins members that have a log of their own, because the backup would overwrite their locks.
"""

from collections.abc import Callable
from dataclasses import replace

import structlog

from lockd.raft.compaction import Compaction
from lockd.raft.errors import Fatal
from lockd.raft.journal import Restored
from lockd.raft.membership.members import Members
from lockd.raft.membership.peer_reports import ASK_EVERY_S, Joining
from lockd.raft.peer_messages import Ask, Content, Manifest, Report
from lockd.raft.safeguards.peer_monitor import PeerMonitor
from lockd.raft.safeguards.problems import name_nodes

log = structlog.get_logger("lockd.raft.founding")

Say = Callable[[int, Content], None]
Fetch = Callable[[int, Manifest], None]


class Founding:
    """Distributes a backup's state to all members, and starts the cluster once they all have it."""

    def __init__(
        self, members: Members, joining: Joining, compaction: Compaction, monitor: PeerMonitor, now: float
    ) -> None:
        self._monitor = monitor
        self._members, self._others, self._joining = members, joining.others, joining
        self._journal, self._engine, self._compaction = members.journal, members.engine, compaction
        journal = members.journal
        self._ready_at = now + (journal.restored.quiet_ms / 1000 if journal.restored else 0.0)
        self._asked_at = float("-inf")
        self._reports: dict[int, tuple[int, Report]] = {}
        """The latest (term, report) from each peer."""
        self._told = ""

    def answer(self, peer: int, report: Report, now: float, say: Say) -> None:
        """Answers a peer's LogQuery, adding the restore point if there is one. A node in its quiet period stays
        silent.
        """
        journal, restored, origin = self._journal, self._journal.restored, None
        if restored:
            if now < self._ready_at and not journal.joined:
                return
            newest, origin = self._compaction.snapshots.newest, Manifest(restored.index, restored.term)
            if newest and (newest.index, newest.term) == (restored.index, restored.term):
                origin = newest
        say(peer, replace(report, restored=origin))

    def note(self, peer: int, term: int, report: Report) -> None:
        """Records a peer's report. A restored peer that has not started does not count as a cluster to join."""
        self._reports[peer] = term, report
        if self._journal.restored or not _waits(report):
            self._joining.note(peer, term, report)

    def decides(self, now: float, say: Say, fetch: Fetch) -> bool:
        """Advances the bootstrap, and returns whether it governs this node, so that the ordinary join must not run.

        Raises Fatal if the restored cluster can never start.
        """
        for peer in self._monitor.identity.foreign:
            self._reports.pop(peer, None)
            self._joining.forget(peer)
        restored = self._journal.restored
        if restored is None and not any(_waits(report) for _, report in self._reports.values()):
            return False
        if now < self._ready_at:
            wait_s = round(self._ready_at - now)
            self._tell(
                f"restored: begins in {wait_s} s, when whoever took a lock after the backup has lost it", "quiet"
            )
            return True
        if now - self._asked_at >= ASK_EVERY_S:
            self._asked_at = now
            for peer in sorted(self._others):
                say(peer, Ask())
        return self._follows(fetch) if restored is None else self._begins(restored)

    def installed(self, manifest: Manifest) -> None:
        """Marks this node as restored if the snapshot just installed is the backup's state.

        Call this before the write that stores the snapshot.
        """
        origins = {_origin(report) for _, report in self._reports.values() if _waits(report)}
        if not self._journal.joined and origins == {(manifest.index, manifest.term)}:
            self._journal.set_restored(Restored(manifest.term, manifest.index))
            self._engine.vote_no_more_below(manifest.term)
            self._reports.clear()

    def _follows(self, fetch: Fetch) -> bool:
        """Fetches the backup's state for an empty node, once every peer has reported either that state or nothing."""
        if any(not _waits(report) and not _is_empty(report) for _, report in self._reports.values()):
            return False
        waiting = {peer: report.restored for peer, (_, report) in self._reports.items() if _waits(report)}
        if (
            len(self._reports) == len(self._others)
            and len({(each.index, each.term) for each in waiting.values() if each}) == 1
        ):
            for peer, manifest in sorted(waiting.items()):
                if manifest and manifest.size and not self._compaction.snapshots.is_fetching:
                    fetch(peer, manifest)
        return True

    def _begins(self, restored: Restored) -> bool:
        # Only a peer that has heard this node counts, so that two restored nodes both stop.
        """Starts the cluster on a node with the backup's state, once every peer has reported the same state."""
        foreign = self._monitor.identity.foreign & self._others & self._monitor.statuses.keys()
        if foreign and not any(not report.blank and _origin(report) for _, report in self._reports.values()):
            raise Fatal(self._why_not(sorted(foreign)))
        missing = sorted(self._others - self._reports.keys())
        if missing:
            self._tell(f"restored: waits for all members; missing: {', '.join(map(str, missing))}")
            return True
        ours = restored.index, restored.term
        same = {peer for peer, (_, report) in self._reports.items() if _origin(report) == ours}
        if any(self._reports[peer][1].last_index > restored.index for peer in same):
            return False  # the cluster has started without this node
        empty = {peer for peer in self._others - same if _is_empty(self._reports[peer][1])}
        if strangers := sorted(self._others - same - empty):
            raise Fatal(self._why_not(strangers))
        if empty:
            self._compaction.make()
            self._tell(f"restored: hands the state over; missing: {', '.join(map(str, sorted(empty)))}")
            return True
        self._engine.vote_no_more_below(max((term for term, _ in self._reports.values()), default=restored.term))
        self._members.found(self._members.file)
        log.info("a new cluster begins with the state of a backup", members=sorted(self._members.file))
        return True

    def _why_not(self, strangers: list[int]) -> str:
        who, statuses = name_nodes(strangers), self._monitor.statuses
        if all(peer in statuses and statuses[peer].is_restoring for peer in strangers):
            return (
                f"this node and {who} were restored each for itself. One is enough: empty the data directories of the "
                "others, and start all nodes again"
            )
        return (
            f"this node was restored from a backup, and {who} had locks before. To go back to the backup, stop all "
            "nodes and empty the data directories of the others. To keep the locks that they have, empty this node's"
        )

    def _tell(self, text: str, about: str = "") -> None:
        """Logs a message unless the previous one had the same topic, which defaults to its text."""
        if self._told != (about or text):
            self._told = about or text
            log.info(text)


def _waits(report: Report) -> bool:
    """Returns whether a report comes from a restored node whose cluster has not started yet."""
    return report.blank and report.restored is not None


def _origin(report: Report) -> tuple[int, int] | None:
    return (report.restored.index, report.restored.term) if report.restored else None


def _is_empty(report: Report) -> bool:
    return report.blank and report.last_index <= 1 and report.restored is None
