"""Implements ClusterService.Diagnose, which runs the checks of `lockd doctor` on a node.

A browser can reach only the node that serves its page. So every node attaches its status to the message that it sends
to its peers once a second, and each node can then judge the whole cluster without making a call.
"""

import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from lockd.access.admission import Admission
from lockd.diagnosis.findings import NO_CONTACT, diagnose
from lockd.diagnosis.health import StatusResult, health, why_no_leader
from lockd.metrics.writes import HUNG_S
from lockd.server.services.job_summary import summarize_jobs
from lockd.server.services.status import TOTALS, ClusterService
from lockd.serving.caller import Caller
from lockd_client._rpc.status import status_of
from lockd_client.proto import lockd_pb2 as pb

SILENT_AFTER_S = 10.0
"""A peer whose latest status is older than this counts as unreachable, even if its connection is still open."""

SERVING_FOR_S = 1.5
"""A peer counts as serving for this long after a status in which it had a leader."""

CURRENT_FOR_S = 5.0
"""A peer's status is taken to name its present leader for this long. Peers send one every second."""

CLOCK_SAMPLES = 5
CLOCK_UNCERTAINTY_S = 0.5


@dataclass(slots=True)
class _PeerReport:
    """Contains the latest status of a peer, and recent measurements of its clock."""

    status: pb.StatusResponse = field(default_factory=pb.StatusResponse)
    received_at: float = 0.0
    had_leader_at: float = float("-inf")
    ahead_s: deque[float] = field(default_factory=lambda: deque(maxlen=CLOCK_SAMPLES))
    """How far the peer's clock seemed to be ahead of ours. A delayed message lowers this, so the maximum is best."""


class DiagnosisService:
    """Collects the statuses of this node's peers, and reports the problems that they reveal."""

    def __init__(self, admission: Admission, cluster: ClusterService) -> None:
        self._admission = admission
        self._cluster = cluster
        self._reports: dict[int, _PeerReport] = {}

    def own_health(self) -> bytes:
        """Returns this node's status, encoded for its peers."""
        return self._cluster.shared_status().SerializeToString()

    def note_health(self, peer: int, encoded: bytes) -> None:
        """Stores the status that a peer has sent. An empty or unreadable one is dropped."""
        try:
            status = pb.StatusResponse.FromString(encoded)
        except DecodeError:
            status = pb.StatusResponse()
        if status.node_id != peer:
            self._reports.pop(peer, None)
            return
        report = self._reports.setdefault(peer, _PeerReport())
        has_returned = self._age_s(report, report.received_at) > SERVING_FOR_S  # It may serve before its next status.
        report.status, report.received_at = status, time.monotonic()
        report.ahead_s.append(status.unix_ms / 1000 - time.time())
        if status.leader_id or has_returned:
            report.had_leader_at = report.received_at

    def serving_peers(self) -> set[int]:
        """Returns the IDs of the peers that have recently reported a leader, or have just come back."""
        return {peer for peer, each in self._reports.items() if self._age_s(each, each.had_leader_at) < SERVING_FOR_S}

    def peer_leaders(self) -> dict[int, int]:
        """Returns the leader of each peer whose status has arrived recently, or 0 for a peer that has none."""
        return {
            peer: report.status.leader_id
            for peer, report in self._reports.items()
            if self._age_s(report, report.received_at) < CURRENT_FOR_S
        }

    def _age_s(self, report: _PeerReport, since: float) -> float:
        """Returns the time since a peer's status, less what slow disks explain. A node reads none while it writes."""
        return time.monotonic() - since - self._admission.replica.writing_s - _delay_s(report.status)

    async def Diagnose(self, message: pb.DiagnoseRequest, caller: Caller) -> pb.DiagnoseResponse:  # noqa: N802 - gRPC's name
        own = self._cluster.status(caller)
        found = [(own, self._result(own, 0.0, 0.0)), *self._peers(own)]
        answers = tuple(answer for _, answer in found)
        return pb.DiagnoseResponse(
            summary=health(answers) if own.leader_id else why_no_leader(answers),
            findings=[pb.Finding(about=each.about, what=each.what, advice=each.do) for each in diagnose(answers)],
            nodes=[status for status, _ in found if status is not None],
            jobs=summarize_jobs(self._admission.replica.state, tuple(own.prefixes)),
        )

    def _peers(self, own: pb.StatusResponse) -> Iterator[tuple[pb.StatusResponse | None, StatusResult]]:
        """Yields what this node knows about each other voter and learner, as far as the caller of `own` may see it.

        It marks silent peers as disconnected in `own`, so that the console does not count them towards the quorum.
        """
        learners = [each for each in own.members if each.part == pb.LEARNS and each.node_id != own.node_id]
        others: list[pb.Peer | pb.Member] = [*own.peers, *learners]
        explained = {problem.node_id for problem in own.problems}  # An ignored peer is reported with its reason.
        for peer in others:
            report = self._reports.get(peer.node_id)
            is_silent = report is not None and self._age_s(report, report.received_at) > SILENT_AFTER_S
            if is_silent or not peer.connected:
                for entry in (peer, *(each for each in own.members if each.node_id == peer.node_id)):
                    entry.connected = False
                if peer.node_id not in explained:
                    error = f"node {own.node_id} has no contact with node {peer.node_id} at {peer.address}"
                    yield None, StatusResult(peer.address, None, error, cause=NO_CONTACT)
            elif report is not None:
                status = pb.StatusResponse()
                status.CopyFrom(report.status)
                for name in TOTALS if own.prefixes else ():
                    status.ClearField(name)
                round_trip_s = max((each.round_trip_us for each in own.peers), default=0) / 1e6
                in_transit_s = _delay_s(status) + _delay_s(own) + round_trip_s
                yield status, self._result(status, max(report.ahead_s), in_transit_s)

    def _result(self, status: pb.StatusResponse, ahead_s: float, in_transit_s: float) -> StatusResult:
        return StatusResult(
            self._cluster.addresses.get(status.node_id, ""),
            status_of(status),
            queried_at=status.unix_ms / 1000 - ahead_s,
            uncertainty_s=CLOCK_UNCERTAINTY_S + in_transit_s,
        )


def _delay_s(status: pb.StatusResponse) -> float:
    """Returns how long a node's disk may hold up the statuses that it sends or receives."""
    return min(status.write_max_us / 1e6, HUNG_S)
