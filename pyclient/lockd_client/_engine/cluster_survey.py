"""Keeps a client in one cluster, by running the surveys that `clusters.py` asks for. The engine acts on the result."""

from collections.abc import Callable
from typing import Any

from lockd_client._engine.clusters import Clusters, Decision, Membership, Report
from lockd_client._engine.operation import CONNECT_S, Answer, Operation
from lockd_client._engine.quorum_hint import grace_message
from lockd_client._engine.renewals import Submit
from lockd_client._rpc import calls, methods
from lockd_client._rpc.retry import MISMATCH, NO_LEADER, OLDER_NODES, Failure
from lockd_client.errors import ClusterMismatch, LockdError, SessionLost, Unavailable
from lockd_client.proto import lockapi_pb2, lockd_pb2

OLDEST_VERSION = 14
"""A node must support this machine version. An older one would ignore parts of some requests without saying so."""

_LOCAL_ANSWERS: dict[methods.Method[Any, Any], Any] = {
    methods.UNLOCK: lockd_pb2.UnlockResponse(outcome=lockd_pb2.NOT_HELD),
    methods.UNLOCK_BY_NAME: lockapi_pb2.LockResult(success=False),
    methods.RENEW: lockd_pb2.RenewResponse(outcome=lockd_pb2.NOT_HELD),
    methods.CONVERT: lockd_pb2.LockResponse(outcome=lockd_pb2.NOT_HELD),
    methods.TAKE_OVER: lockd_pb2.LockResponse(outcome=lockd_pb2.NOT_HELD),
    methods.CHECK_TOKEN: lockd_pb2.CheckTokenResponse(is_current=False),
    methods.CLOSE_SESSION: lockd_pb2.CloseSessionResponse(),
    methods.CANCEL: lockd_pb2.CancelResponse(),
}
"""The responses that the client makes up for calls about a lock or session of a cluster that has been replaced."""


class ClusterSurvey:
    """Asks a client's endpoints which cluster they belong to, and rejects the nodes of other clusters.

    `submit` starts a call, `wake_at` asks for the survey to be concluded at a given time, and `warn` logs a warning.
    """

    def __init__(
        self, clusters: Clusters, submit: Submit, wake_at: Callable[[float], None], warn: Callable[[str], None]
    ) -> None:
        self.clusters = clusters
        self._submit = submit
        self._wake_at = wake_at
        self._warn = warn
        self._probes: list[Operation] = []  # the Status calls of the running survey
        self._last_warning = ""

    def check_node(
        self, endpoint: str, status: lockd_pb2.StatusResponse, time: float, *, was_ours: bool
    ) -> Failure | None:
        """Returns why a node must not be used, or None if it belongs to the client's cluster."""
        if status.machine_version < OLDEST_VERSION:
            details = (
                f"the node runs lockd {status.version}, and this client needs 0.21 or newer. Upgrade the cluster "
                "first (docs/operations/upgrading.md#upgrading-an-older-cluster)"
            )
            return Failure(endpoint=endpoint, code="FAILED_PRECONDITION", reason=OLDER_NODES, details=details)
        report = Report.of(status)
        membership = self.clusters.classify(report, time, was_ours=was_ours)
        if membership is Membership.OURS:
            if self.clusters.is_provisional:
                self.start({endpoint: report}, time)
            return None
        if membership is Membership.FOREIGN:
            than = "its peers" if report.is_misplaced else "this client"
            reason, details = MISMATCH, f"the node belongs to another cluster ({report.id or 'no ID'}) than {than}"
            if self.clusters.has_chosen:
                self.start({endpoint: report}, time)
        else:
            reason, details = NO_LEADER, grace_message(status) or "the node is not part of a working cluster yet"
        return Failure(endpoint=endpoint, code="UNAVAILABLE", reason=reason, details=details)

    def start(self, known: dict[str, Report], time: float) -> None:
        """Starts a survey of all endpoints, unless one is running."""
        if self.clusters.is_surveying:
            return
        for endpoint in self.clusters.start_survey(known, time):
            probe = calls.Call[Any](methods.STATUS, lockd_pb2.StatusRequest(), endpoint=endpoint, timeout=CONNECT_S)
            self._probes.append(self._submit(probe, self._probed, time))

    def conclude(self, time: float, *, is_connected: bool) -> Decision:
        """Ends the running survey, warns about other clusters that it found, and returns its decision."""
        clusters = self.clusters
        before = clusters.id
        decision = clusters.conclude(time, is_connected=is_connected)
        if decision is Decision.START_AFRESH:
            self._warn_once(
                f"the endpoints now lead to cluster {clusters.id or 'without an ID'} instead of cluster {before}: all "
                "locks and sessions of this client are lost"
            )
        elif decision is Decision.MOVE and before:
            self._warn_once(
                f"cluster {before} was restored from a backup, and this client now uses cluster {clusters.id}"
            )
        has_conflict = clusters.is_split if decision is Decision.UNDECIDED else bool(clusters.conflict)
        if has_conflict:
            self._warn_once(clusters.conflict)
        return decision

    def take_probes(self) -> list[Operation]:
        """Returns and forgets the calls of the last survey, some of which may be unfinished."""
        probes, self._probes = self._probes, []
        return probes

    def explain(self, error: LockdError, operation: Operation) -> LockdError:
        """Converts Unavailable to ClusterMismatch if a node of another cluster responded during the call."""
        if type(error) is not Unavailable or operation.call.endpoint:
            return error
        if conflict := self.clusters.conflict_since(operation.began):
            cause = (
                f" ({error.last_error})" if error.reason != MISMATCH and not operation.attempt_log.is_untried else ""
            )
            return ClusterMismatch(conflict + cause, endpoints=error.endpoints)
        return ClusterMismatch(error.last_error, endpoints=error.endpoints) if error.reason == MISMATCH else error

    def _probed(self, probe: Operation) -> None:
        if self.clusters.is_surveying:
            report = Report.of(probe.result.message) if isinstance(probe.result, Answer) else None
            self.clusters.answered(probe.call.endpoint, report)
            # This may be called in the middle of other work on the calls, so the survey is concluded later.
            self._wake_at(self.clusters.survey_ends())

    def _warn_once(self, message: str) -> None:
        if message != self._last_warning:
            self._last_warning = message
            self._warn(message)


def is_tied_to_cluster(call: calls.Call[Any]) -> bool:
    """Returns whether a call refers to a lock or session, which would mean something else in another cluster."""
    return bool(getattr(call.message, "session_id", 0)) or call.method in _LOCAL_ANSWERS


def local_result(call: calls.Call[Any], time: float) -> Answer | LockdError:
    """Returns the result of a call about a lock or session of a replaced cluster. Such a call is never sent."""
    answer = _LOCAL_ANSWERS.get(call.method)
    return SessionLost("Its cluster was replaced by a new one.") if answer is None else Answer(answer, time)
