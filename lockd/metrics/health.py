"""Implements the liveness and readiness checks of a node."""

from collections.abc import Callable
from datetime import UTC, datetime

from lockd.access.admission import Admission
from lockd.metrics.writes import HUNG_S
from lockd.raft.status import ReplicaStatus
from lockd.serving.health import Checks

STUCK_S = 60.0
"""A write that lasts longer than this will probably never finish, and fails the liveness check."""


class NodeHealth:
    """Runs the liveness and readiness checks of one node."""

    def __init__(self, admission: Admission, expires: Callable[[], datetime | None]) -> None:
        """Sets up the checks. `expires` returns when the node's certificate expires, or None without TLS."""
        self._admission = admission
        self._expires = expires

    def live(self) -> Checks:
        """Returns the liveness checks. If one of them fails, only a restart helps."""
        return {"event loop": "", "disk": self._disk(STUCK_S)}

    def ready(self) -> Checks:
        """Returns the readiness checks. If one of them fails, clients should use another node."""
        checks = self.serving()
        return {**checks, "disk": checks["disk"] or self.needlessly_slow()}

    def needlessly_slow(self) -> str:
        """Describes this node's slow disk if a quorum of healthy voters can take its clients, and otherwise returns "".

        Without such a quorum, calls through any node wait for a slow disk.
        """
        replica = self._admission.replica
        if not replica.has_slow_disk:
            return ""
        status = replica.status()
        reports = (report for node, report in status.fitness.items() if node in status.others)
        healthy = sum(report.can_lead and not report.is_slow for report in reports)
        return status.slow_disk if 2 * healthy > len(status.voters) else ""

    def serving(self) -> Checks:
        """Returns the checks without which the node cannot serve clients at all."""
        status = self._admission.replica.status()
        expires = self._expires()
        is_expired = expires is not None and expires <= datetime.now(UTC)
        return {
            "running": "the node is stopping" if self._admission.is_stopping else "",
            "disk": self._disk(HUNG_S),
            "store": "" if status.has_joined else "the store is new; waiting to hear from the other nodes",
            "leader": self._leader(status),
            "certificate": f"it expired at {expires:%Y-%m-%d %H:%M} UTC" if expires and is_expired else "",
        }

    def _disk(self, limit_s: float) -> str:
        writing_s = self._admission.replica.writing_s
        return f"a write has been pending for {writing_s:.0f} s" if writing_s > limit_s else ""

    def _leader(self, status: ReplicaStatus) -> str:
        replica = self._admission.replica
        if replica.is_quarantined:
            return " ".join(problem.message for problem in status.problems if problem.node == replica.me)
        if not replica.reaches_leader:
            return "this node cannot reach a leader"
        members = len(status.others) + 1
        reached = len(status.connected & status.others) + 1  # Learners are connected too, but do not vote.
        if replica.is_leader and 2 * reached <= members:
            return f"this node is the leader but reaches only {reached} of {members} nodes, which is not a quorum"
        return ""
