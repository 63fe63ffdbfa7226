"""Decides when a leader transfers leadership unasked, and to whom (docs/adr/0049). It uses no I/O and no clock."""

import math
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from lockd.raft.succession.disk_health import is_far_slower, keeps_up, quorum_sync_s

TENURE_MIN_S = 3.0
"""A new leader stays for at least this long."""

PINNED_S = 600.0
"""A leader that an operator has chosen ignores priorities for this long."""

WAIT_S, WAIT_FACTOR, WAIT_MAX_S = 5.0, 3, 600.0
"""A preferred node must be healthy for WAIT_S before it takes over. Each setback multiplies that, up to a limit."""

RECOVERY_S = 30.0
"""A node whose disk was slow does not take over for at least this long."""

SETBACK_EXPIRY_S = 3600.0
"""A node's setbacks are forgotten after this long without another."""


class Fitness(NamedTuple):
    """Describes how well a node could lead, according to that node itself."""

    priority: int = 0
    sync_s: float = 0.0
    is_slow: bool = False
    can_lead: bool = True
    """False while the node is stopping, lagging, quarantined or cut off from a quorum."""


class Reason(StrEnum):
    """The reasons for an automatic transfer, as the log and the metrics name them."""

    SLOW_DISK = "slow_disk"
    PRIORITY = "priority"


class Transfer(NamedTuple):
    to: int
    reason: Reason


@dataclass(slots=True)
class _Record:
    """Contains a voter's recent past. A setback is a loss of leadership, or a failure to take it over."""

    healthy_since: float = math.inf
    failed_at: float = -math.inf
    """When the node last had a slow disk, or failed to take over."""
    setback_at: float = -math.inf
    wait_s: float = 0.0

    def note_setback(self, now: float) -> None:
        self.wait_s, self.setback_at = min(WAIT_FACTOR * self._wait_s(now), WAIT_MAX_S), now
        self.healthy_since = math.inf

    def _wait_s(self, now: float) -> float:
        return self.wait_s if now - self.setback_at < SETBACK_EXPIRY_S else WAIT_S

    def has_recovered(self, now: float) -> bool:
        return now - self.failed_at >= max(RECOVERY_S, self._wait_s(now))

    def is_steady(self, now: float) -> bool:
        return now - self.healthy_since >= self._wait_s(now)


class Policy:
    """Observes the voters in every role, so that it knows their past when this node becomes the leader."""

    def __init__(self, me: int) -> None:
        self._me = me
        self._records: defaultdict[int, _Record] = defaultdict(_Record)
        self._reports: Mapping[int, Fitness] = {}
        self._voters = 1
        self._leader: int | None = None
        self._elected_at = self._pinned_at = -math.inf

    def observe(self, now: float, leader: int | None, voters: int, reports: Mapping[int, Fitness]) -> None:
        """Records the leader, the number of voters, and the current reports of voters, including this node."""
        self._reports, self._voters = reports, voters
        if leader is not None and leader != self._leader:
            if self._leader is not None:
                self._records[self._leader].note_setback(now)
            if leader != self._me:
                self._pinned_at = -math.inf
            self._leader, self._elected_at = leader, now
        for node in self._records.keys() | reports.keys():
            record = self._records[node]
            record.healthy_since = min(record.healthy_since, now) if self._is_healthy(node) else math.inf
            if node in reports and reports[node].is_slow:
                record.failed_at = now

    def pin(self, now: float) -> None:
        """Records that an operator has chosen this node as the leader."""
        self._pinned_at = now

    def note_failure(self, node: int, now: float) -> None:
        """Records that a node did not take over when it was asked to."""
        self._records[node].note_setback(now)
        self._records[node].failed_at = now

    def quorum_s(self, without: int) -> float | None:
        """Returns the sync time of the fastest quorum that does not need this node, or None if there is none."""
        return quorum_sync_s((each.sync_s for node, each in self._reports.items() if node != without), self._voters)

    def _is_healthy(self, node: int) -> bool:
        report = self._reports.get(node)
        if report is None or report.is_slow or not report.can_lead:
            return False
        quorum_s = self.quorum_s(without=node)
        return quorum_s is None or not is_far_slower(report.sync_s, quorum_s)

    def best(self, nodes: Collection[int]) -> frozenset[int]:
        """Returns the healthy ones of these nodes that have the highest priority."""
        priorities = {node: self._reports[node].priority for node in nodes if self._is_healthy(node)}
        return frozenset(node for node, priority in priorities.items() if priority == max(priorities.values()))

    def decide(self, now: float, available: Collection[int], *, steps_aside: bool) -> Transfer | None:
        """Returns the transfer that this node should make now, if any, to one of the `available` followers."""
        own, quorum_s = self._reports.get(self._me), self.quorum_s(without=self._me)
        if own is None or self._leader != self._me or now - self._elected_at < TENURE_MIN_S:
            return None
        nodes = [node for node in available if node in self._reports and self._records[node].has_recovered(now)]
        if steps_aside and own.is_slow and quorum_s is not None and is_far_slower(own.sync_s, quorum_s):
            reason = Reason.SLOW_DISK
            nodes = [node for node in nodes if keeps_up(self._reports[node].sync_s, quorum_s)]
        elif now - self._pinned_at >= PINNED_S:
            reason = Reason.PRIORITY
            preferred = self.best([node for node in nodes if self._reports[node].priority > own.priority])
            steady = [node for node in nodes if self._records[node].is_steady(now)]
            nodes = [node for node in steady if self._reports[node].priority > own.priority]
            if preferred.isdisjoint(nodes) and now - self._elected_at < 2 * WAIT_S:
                return None  # the best node is probably about to qualify, which saves a second transfer
        else:
            return None
        best = sorted(self.best(nodes), key=lambda node: (self._reports[node].sync_s, node))
        return Transfer(best[0], reason) if best else None
