"""Connects the policy for automatic transfers to a replica: it gathers the reports, and logs the decisions."""

import math
from collections import Counter

import structlog

from lockd.raft.membership.members import Members
from lockd.raft.settings import Preferences, Settings
from lockd.raft.succession.disk_health import DiskHealth
from lockd.raft.succession.policy import Fitness, Policy, Reason, Transfer

log = structlog.get_logger("lockd.raft.succession")

STEP_S = 0.1

REPORT_TTL_S, REPORT_TTL_SYNCS = 2.5, 2
"""Peers report once a second, but not during a write. A report counts for this long plus this many of their syncs."""

LAG_MAX = 1000
"""A node that lacks this many entries, or has yet to apply them, does not take over."""


class Planner:
    """Plans this node's automatic transfers of leadership, which the Leader carries out."""

    def __init__(self, members: Members, settings: Settings) -> None:
        self._members, self._engine, self._timing = members, members.engine, settings.timing
        self.preferences = settings.preferences
        self.disk, self._policy = DiskHealth(), Policy(members.me)
        self.reports: dict[int, Fitness] = {}
        """The current reports of this node and its peers."""
        self.transfers: Counter[Reason] = Counter()
        """The number of automatic transfers that this node has completed."""
        self._received: dict[int, tuple[float, Fitness | None]] = {}
        self._connected = set[int]()
        self._attempt: Transfer | None = None
        self._attempt_until = self._stepped_at = -math.inf
        self._has_stepped_aside = False

    @property
    def transferees(self) -> frozenset[int]:
        """The node that should take over now, or an empty set."""
        return frozenset((self._attempt.to,) if self._attempt else ())

    @property
    def slow_disk(self) -> str:
        """A description of this node's slow disk for operators, or an empty string if it is not slow."""
        if not self.disk.is_slow:
            return ""
        me, quorum_s = self._members.me, self._policy.quorum_s(without=self._members.me)
        what = "gave up leadership because its disk is slow" if self._has_stepped_aside else "has a slow disk"
        others = "" if quorum_s is None else f", against {1000 * quorum_s:.1f} ms on a quorum of the others"
        return f"node {me} {what}: a sync takes {1000 * (self.disk.sync_s or 0):.0f} ms{others}"

    def set_preferences(self, preferences: Preferences) -> None:
        self.preferences = preferences

    def note_report(self, peer: int, report: Fitness | None, now: float) -> None:
        self._received[peer] = now, report

    def pin(self, now: float) -> None:
        """Keeps leadership on this node for a while regardless of priorities, because an operator has chosen it."""
        self._policy.pin(now)

    def first_choice(self, nodes: frozenset[int]) -> frozenset[int]:
        """Returns those of the nodes that are worth waiting for in a transfer."""
        available = self._available(nodes)
        return self._policy.best(available) or available

    def _available(self, nodes: frozenset[int]) -> frozenset[int]:
        needed = max(1, self._members.journal.commit - LAG_MAX)
        responsive = filter(self._members.is_responsive, nodes & self._connected)
        return frozenset(node for node in responsive if self._engine.match_index(node) >= needed)

    def step(self, now: float, connected: set[int], *, is_willing: bool) -> None:
        """Updates the reports, and starts or ends a transfer. A stopping or quarantined node is not willing to lead."""
        self._connected = connected
        if now - self._stepped_at < STEP_S:
            return
        self._stepped_at, engine, voters = now, self._engine, self._members.config.voters
        self._update_reports(now, connected, is_willing=is_willing)
        of_voters = {node: report for node, report in self.reports.items() if node in voters}
        self._policy.observe(now, engine.leader, len(voters), of_voters)
        self._judge_disk(now)
        if engine.take_appointment():
            self.pin(now)
        if self._attempt:
            self._follow_up(self._attempt, now)
        elif engine.is_leader and is_willing:
            self._plan(now)

    def _update_reports(self, now: float, connected: set[int], *, is_willing: bool) -> None:
        members, journal, sync_s = self._members, self._members.journal, self.disk.sync_s
        self.reports = {
            peer: report
            for peer, (received_at, report) in self._received.items()
            if report and peer in connected and now - received_at < REPORT_TTL_S + REPORT_TTL_SYNCS * report.sync_s
        }
        if sync_s is not None:
            has_quorum = 2 * (len(connected & members.others) + 1) > len(members.config.voters)
            can_lead = is_willing and has_quorum and journal.joined and journal.commit - journal.applied < LAG_MAX
            priority = self.preferences.priorities.get(members.me, 0)
            self.reports[members.me] = Fitness(priority, sync_s, self.disk.is_slow, can_lead)

    def _judge_disk(self, now: float) -> None:
        was_slow = self.disk.is_slow
        self.disk.judge(now, self._policy.quorum_s(without=self._members.me))
        if self.disk.is_slow and not was_slow:
            log.warning("slow disk", detail=self.slow_disk)
        elif was_slow and not self.disk.is_slow:
            self._has_stepped_aside = False
            log.info("the disk is no longer slower than the others")

    def _plan(self, now: float) -> None:
        available = self._available(self._members.others)
        transfer = self._policy.decide(now, available, steps_aside=self.preferences.steps_aside)
        if transfer is None:
            return
        # The entry in flight may need two more syncs before the transfer can begin.
        self._attempt, self._attempt_until = transfer, now + self._timing.election_max + 2 * (self.disk.sync_s or 0)
        detail = self.slow_disk if transfer.reason is Reason.SLOW_DISK else f"node {transfer.to} has a higher priority"
        log.info("transferring leadership", to=transfer.to, reason=transfer.reason.value, detail=detail)

    def _follow_up(self, attempt: Transfer, now: float) -> None:
        if self._engine.leader == attempt.to:
            self._attempt = None
            self.transfers[attempt.reason] += 1
            self._has_stepped_aside = attempt.reason is Reason.SLOW_DISK and self.disk.is_slow
        elif now >= self._attempt_until and self._engine.leader is not None:
            self._attempt = None
            self._policy.note_failure(attempt.to, now)
            log.warning("the leadership transfer failed", to=attempt.to, reason=attempt.reason.value)
