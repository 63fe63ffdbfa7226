"""Keeps a client in one cluster, by running the surveys that `clusters.py` asks for and applying its decisions."""

from abc import abstractmethod
from typing import Any

from lockd_client._core.clusters import Clusters, Decision, Membership, Report
from lockd_client._core.links import Warn
from lockd_client._core.operation import CONNECT_S, Answer, Link, LinkState, Operation
from lockd_client._core.recovery import Recovery
from lockd_client._core.retry import MISMATCH, NO_LEADER, Failure
from lockd_client._rpc import calls, methods
from lockd_client.errors import ClusterMismatch, LockdError, SessionLost, Unavailable
from lockd_client.proto import lockapi_pb2, lockd_pb2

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


class ClusterSurvey(Recovery):
    """A base class of the engine that checks which cluster each node belongs to.

    The engine initializes the fields. `_probes` are the Status calls of the running survey, and `_replaced_at` is when
    the client last switched to an unrelated cluster.
    """

    clusters: Clusters
    _probes: list[Operation]
    _replaced_at: float
    _warned = ""

    @abstractmethod
    def disconnect(self, time: float) -> None: ...

    def due(self, time: float) -> None:
        self._conclude_if_due(time)
        if not self.is_paused and self.links.ready is not None and self.clusters.wants_recheck(time):
            if self.clusters.expects_id:
                self.links.ask_status(self.links.ready, time)
            if self.clusters.needs_survey:
                self._survey({}, time)
        super().due(time)
        self._alarm = min(self._alarm, self.clusters.survey_ends())

    def _admit(self, link: Link, status: lockd_pb2.StatusResponse, time: float) -> bool:
        """Returns whether a node belongs to the client's cluster, and drops its link if it does not."""
        report = Report.of(status)
        is_named_leader = link is self.links.standby and not self.clusters.id
        membership = self.clusters.classify(
            report, time, was_ours=link.state is not LinkState.OPENING or is_named_leader
        )
        if membership is Membership.OURS:
            if self.clusters.is_provisional:
                self._survey({link.endpoint: report}, time)
            return True
        if membership is Membership.FOREIGN:
            than = "its peers" if report.is_misplaced else "this client"
            reason, details = MISMATCH, f"the node belongs to another cluster ({report.id or 'no ID'}) than {than}"
            if self.clusters.has_chosen:
                self._survey({link.endpoint: report}, time)
        else:
            reason, details = NO_LEADER, "the node is not part of a working cluster yet"
        self._fail_link(link, Failure(endpoint=link.endpoint, code="UNAVAILABLE", reason=reason, details=details), time)
        self._conclude_if_due(time)
        return False

    def _fail_link(self, link: Link, failure: Failure, time: float) -> None:
        if link.state is LinkState.OPENING and not failure.from_node:
            self.clusters.note_failure(link.endpoint)
        super()._fail_link(link, failure, time)

    def _survey(self, known: dict[str, Report], time: float) -> None:
        """Starts a survey of all endpoints, unless one is running."""
        if self.clusters.is_surveying:
            return
        for endpoint in self.clusters.start_survey(known, time):
            probe = calls.status(endpoint)
            probe.timeout = CONNECT_S
            self._probes.append(self.submit(probe, self._probed, time))

    def _probed(self, probe: Operation) -> None:
        if self.clusters.is_surveying:
            report = Report.of(probe.result.message) if isinstance(probe.result, Answer) else None
            self.clusters.answered(probe.call.endpoint, report)
            # This may be called in the middle of other work on the calls, so due() concludes the survey.
            self._alarm = min(self._alarm, self.clusters.survey_ends())

    def _end_probes(self, time: float) -> None:
        probes, self._probes = self._probes, []
        for probe in probes:
            if probe.result is None:
                self._finish(probe, Unavailable(), time)

    def _conclude_if_due(self, time: float) -> None:
        clusters = self.clusters
        if time < (ends := clusters.survey_ends()):
            self._alarm = min(self._alarm, ends)
            return
        before = clusters.id
        decision = clusters.conclude(time, is_connected=self.links.ready is not None)
        self._end_probes(time)
        if decision is Decision.START_AFRESH:
            self._warn(
                f"the endpoints now lead to cluster {clusters.id or 'without an ID'} instead of cluster {before}: all "
                "locks and sessions of this client are lost"
            )
            self._switch_cluster(time)
        elif decision is Decision.MOVE and before:
            self._warn(f"cluster {before} was restored from a backup, and this client now uses cluster {clusters.id}")
        if decision is Decision.UNDECIDED:
            self._disconnect_undecided(time)
        elif clusters.conflict:
            self._warn(clusters.conflict)
        if decision in (Decision.MOVE, Decision.START_AFRESH):
            self._clock = None
            self.links.picker.reset_backoff()
            self.disconnect(time)
        self._dispatch(time)

    def _disconnect_undecided(self, time: float) -> None:
        """Disconnects from the first node and fails the waiting calls, because no cluster could be chosen."""
        self._clock = None
        if self.clusters.is_split:
            self._warn(self.clusters.conflict)
            for operation in list(self._queue):
                if operation.result is None and not operation.is_background:
                    self._finish(operation, operation.attempt_log.exhausted(), time)
        for link in list(self.links.all):
            details = "the client has not yet determined which cluster the node belongs to"
            failure = Failure(endpoint=link.endpoint, code="UNAVAILABLE", reason=MISMATCH, details=details)
            self._fail_link(link, failure, time)

    def _warn(self, message: str) -> None:
        if message != self._warned:
            self._warned = message
            self.links.actions.append(Warn(message))

    def _switch_cluster(self, time: float) -> None:
        """Drops all leases and calls of the old cluster, because the new one may reuse their tokens and session IDs."""
        self._replaced_at = time
        for lease in self.leases.take_all():
            lease.lose()
        for operation in list(self._operations):
            call = operation.call
            if operation.result is not None or call.endpoint:
                continue
            session_id: int = getattr(call.message, "session_id", 0)
            if session_id or call.method in _LOCAL_ANSWERS:
                self._answer_locally(operation, time)
            elif call.request is None and not operation.key:
                operation.forget_request(self._requests)  # Its ID has a time limit by the old cluster's clock.

    def _answer_locally(self, operation: Operation, time: float) -> None:
        """Answers a call about a lock or session of a replaced cluster locally, without sending it."""
        answer = _LOCAL_ANSWERS.get(operation.call.method)
        lost = SessionLost("Its cluster was replaced by a new one.")
        self._finish(operation, lost if answer is None else Answer(answer, time), time)

    def _refuse_outvoted(self, operation: Operation, time: float) -> bool:
        """Rejects a lock request, because other clients with the same endpoints take their locks in another cluster.

        The mistake may have been corrected since the last survey. So the call first waits for a new one, in which case
        this returns False.
        """
        if not self.clusters.conflict_since(operation.began):
            self._survey({}, time)
            return False
        self._finish(operation, operation.attempt_log.exhausted(), time)
        return True

    def _explained(self, error: LockdError, operation: Operation) -> LockdError:
        """Converts Unavailable to ClusterMismatch if a node of another cluster responded during the call."""
        if type(error) is not Unavailable or operation.call.endpoint:
            return error
        if conflict := self.clusters.conflict_since(operation.began):
            cause = (
                f" ({error.last_error})" if error.reason != MISMATCH and not operation.attempt_log.is_untried else ""
            )
            return ClusterMismatch(conflict + cause, endpoints=error.endpoints)
        return ClusterMismatch(error.last_error, endpoints=error.endpoints) if error.reason == MISMATCH else error
