"""How a node with a blank store takes part: it founds a cluster, rejoins by its number, or waits to be let in."""

from collections.abc import Callable, Coroutine
from typing import Any

import structlog

from lockd.raft.engine.adapter import Engine
from lockd.raft.errors import NoLeader, OutcomeUnknown
from lockd.raft.membership.members import Members
from lockd.raft.membership.peer_reports import ASK_EVERY_S, Joining
from lockd.raft.peer_messages import Ask, Content, Report
from lockd.raft.pending_calls import Calls

log = structlog.get_logger("lockd.raft.entering")


class Entering:
    def __init__(
        self,
        members: Members,
        engine: Engine,
        calls: Calls,
        say: Callable[[int, Content], None],
        start: Callable[[Coroutine[Any, Any, None]], None],
    ) -> None:
        self._members, self._journal, self._engine, self._calls = members, engine.journal, engine, calls
        self._say, self._start = say, start
        self.reports = Joining(members.file - {members.me})
        self._is_no_voter = self._is_searching = False
        self._voters = members.file
        self._asked_at = float("-inf")

    @property
    def missing(self) -> list[int]:
        """Those in cluster.yml that this node has not heard from."""
        return [] if self.waits else self.reports.missing

    @property
    def waits(self) -> bool:
        """Whether this blank disk waits for the log to name it: from then on its number is not enough any more."""
        return not self._journal.joined and (self._is_no_voter or self._members.roster.is_listed)

    def heeds(self, peer: int, report: Report) -> bool:
        """Whether it counts what a peer holds. One that cluster.yml does not name may be new and wait itself: of that
        one, only what it knows of the log counts.
        """
        self._is_no_voter |= report.is_listed
        if peer not in self.reports.others:
            return False
        if report.members and self._members.me not in report.members:
            self._is_no_voter = True
        elif report.members:
            self.reports.others |= report.members - {self._members.me}  # each may be the one that remembers
            if not report.blank:
                self._voters = report.members
        return True

    def step(self, now: float, connected: set[int]) -> None:
        """Once a turn."""
        if self._journal.joined:
            return
        reports = self.reports
        if now - self._asked_at >= ASK_EVERY_S:
            self._asked_at = now
            for peer in sorted(connected.union(reports.missing)):  # some are reached before this leaves
                self._say(peer, Ask(self.waits, frozenset(connected)))
        if self.waits:
            self._engine.hears_leaders = True
        elif reports.may_found and self._journal.last <= 1:
            self._engine.vote_no_more_below(reports.highest_term)
            self._members.found(self._voters)
            log.info("a new cluster: every member's log is empty", members=sorted(self._voters))
        elif not reports.missing and not self._is_searching:
            self._engine.vote_no_more_below(reports.highest_term)
            self._start(self._catch_up(reports.highest_term))

    async def _catch_up(self, highest_term: int) -> None:
        """This node's store was lost: it votes again once it has everything that it may have acknowledged."""
        self._is_searching = True
        for peer in sorted(self.reports.begin_search()):
            self._say(peer, Ask())
        try:
            await self._calls.pass_barrier(5.0)
        except (NoLeader, OutcomeUnknown):
            self.reports.end_search()
            return  # the next turn begins again
        finally:
            self._is_searching = False
        if self._journal.joined or self.waits:
            return  # the log names this disk, or has to
        if self._members.epoch >= highest_term:
            self._members.found(self._voters)
            log.info("rejoined with an empty store", applied=self._journal.applied)
