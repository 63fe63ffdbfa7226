"""Brings a node with an empty store into a cluster: it bootstraps one, rejoins by its node ID, or waits to be added."""

from collections.abc import Callable, Coroutine
from typing import Any

import structlog

from lockd.raft.engine.adapter import Engine
from lockd.raft.errors import NoLeader, OutcomeUnknown
from lockd.raft.membership.members import Members
from lockd.raft.membership.peer_reports import FILES_DIFFER, QUERY_EVERY_S, PeerReports
from lockd.raft.peer_messages import Content, LogQuery, LogReport
from lockd.raft.pending_calls import PendingCalls
from lockd.raft.safeguards.problems import name_nodes

log = structlog.get_logger("lockd.raft.entering")


class Joiner:
    """Queries the peers on behalf of a node with an empty store, and joins the cluster as soon as that is safe."""

    def __init__(
        self,
        members: Members,
        engine: Engine,
        calls: PendingCalls,
        send: Callable[[int, Content], None],
        start: Callable[[Coroutine[Any, Any, None]], None],
    ) -> None:
        self._members, self._journal, self._engine, self._calls = members, engine.journal, engine, calls
        self._send, self._start = send, start
        self.reports = PeerReports(members.configured_nodes - {members.me})
        self._is_no_voter = self._is_searching = False
        self._first_file = members.configured_nodes
        self._queried_at = float("-inf")
        self._differing: list[int] = []

    @property
    def missing(self) -> list[int]:
        """The IDs of the peers whose LogReport this node is still waiting for."""
        return [] if self.awaits_admission else self.reports.missing

    @property
    def awaits_admission(self) -> bool:
        """Whether this node must be added by a log entry, because it cannot join by its node ID alone."""
        return not self._journal.joined and (self._is_no_voter or self._members.config.is_replicated)

    @property
    def _voters(self) -> frozenset[int]:
        return self.reports.voters or self._first_file

    def accept_report(self, peer: int, report: LogReport) -> bool:
        """Learns the voters from a peer's report, and returns whether the report counts towards joining.

        A peer that cluster.yml does not name may be new itself. Its report only shows whether the log lists the
        members.
        """
        self._is_no_voter |= report.is_listed
        if peer not in self.reports.others:
            return False
        if report.members and self._members.me not in report.members:
            self._is_no_voter = True
        elif report.members:
            self.reports.others |= report.members - {self._members.me}  # any of them may be the only one with an entry
        return True

    def step(self, now: float, connected: set[int]) -> None:
        """Queries the peers, and joins if their reports allow it. The replica calls this at every tick."""
        if self._journal.joined:
            return
        reports = self.reports
        if now - self._queried_at >= QUERY_EVERY_S:
            self._queried_at = now
            for peer in sorted(connected.union(reports.missing)):  # missing peers may connect before this is sent
                self._send(peer, LogQuery(self.awaits_admission, frozenset(connected)))
        if self.awaits_admission:
            self._engine.accept_leaders()
        elif reports.may_bootstrap and self._journal.last <= 1:
            self._bootstrap()
        elif not reports.missing and not self._is_searching:
            self._engine.abstain_through(reports.highest_term)
            self._start(self._catch_up(reports.highest_term, reports.other_voters))

    def _bootstrap(self) -> None:
        """Founds a new cluster, unless its nodes disagree about the voters, which no later file could correct."""
        logged, self._differing = self._differing, self.reports.other_files(self._voters)
        if not self._differing:
            self._engine.abstain_through(self.reports.highest_term)
            self._members.join_by_node_id(self._voters)
            log.info("a new cluster: every member's log is empty", members=sorted(self._voters))
        elif self._differing != logged:
            log.error(FILES_DIFFER.format(name_nodes(self._differing)))

    async def _catch_up(self, highest_term: int, answered: frozenset[int]) -> None:
        """Rejoins after this node lost its store, once it has every entry that it may have acknowledged before.

        `highest_term` is the highest one that the voters in `answered` have reported.
        """
        self._is_searching = True
        for peer in sorted(self.reports.begin_search()):
            self._send(peer, LogQuery())
        try:
            await self._calls.pass_barrier(5.0)
        except NoLeader, OutcomeUnknown:
            self.reports.end_search()
            return  # the next tick tries again
        finally:
            self._is_searching = False
        if self._journal.joined or self.awaits_admission:
            return  # a log entry has added this store, or must do so
        if self._members.state.scalars.epoch >= highest_term and self.reports.other_voters <= answered:
            self._members.join_by_node_id(self._voters)
            log.info("rejoined with an empty store", applied=self._journal.applied)
