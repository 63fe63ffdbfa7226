"""Handles failed attempts, broken links and timeouts. `engine.py` has the path of a successful call.

The calls on a broken link are sent again on the next link, with the same request ids.
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from lockd_client._core.links import Links, Warn
from lockd_client._core.operation import Answer, Link, Operation, least_slack
from lockd_client._core.renewals import LeaseRenewer
from lockd_client._core.request_ids import RequestIds, cancel
from lockd_client._core.retry import ATTEMPT_S, NO_LEADER, RECONNECT, REFUSED_PAUSE_S, Failure
from lockd_client._rpc.calls import Call, unlock
from lockd_client.errors import ClientClosed, LockdError, RequestTooOld, SessionLost
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId

Done = Callable[[Operation], None]

LAG_MIN_S, LAG_FACTOR, GRACE_SHARE = 0.05, 20, 0.5
"""If timers fire more than LAG_MIN_S late, attempts get LAG_FACTOR times that delay as extra time, because connecting
takes many iterations of an event loop. The extra time is at most GRACE_SHARE of a call's timeout beyond one attempt.
"""
LAG_HALF_LIFE_S = 2.0
"""A timer's delay is remembered with this half-life, because even a busy loop runs some timers on time."""
RECHECK_S = 1.0
"""An attempt that is using its extra time is checked this often."""


class Recovery(ABC):
    """A base class of the engine that retries or fails calls. The engine initializes the fields."""

    links: Links
    leases: LeaseRenewer
    is_paused: bool
    _alarm: float
    _requests: RequestIds
    _clock: tuple[int, float] | None
    _operations: dict[Operation, None]
    _queue: deque[Operation]
    _outage_reported = -math.inf
    _lag = _lag_noted = 0.0
    is_lagging = False  # as of the latest timer

    @abstractmethod
    def submit(self, call: Call[Any], done: Done, time: float) -> Operation: ...

    @abstractmethod
    def background(self, call: Call[Any], time: float) -> Operation: ...

    @abstractmethod
    def _dispatch(self, time: float) -> None: ...

    @abstractmethod
    def _ask(self, operation: Operation, link: Link | None, time: float) -> None: ...

    @abstractmethod
    def _finish(self, operation: Operation, result: Answer | LockdError, time: float) -> None: ...

    def due(self, time: float) -> None:
        """Runs the timers that are due: link and call timeouts, renewals and lease expiries."""
        self._requests.expire(time)
        self.links.refresh(time, may_open=not self.is_paused)
        grace = self._grace(time)
        for link in [link for link in self.links.all if link.due() <= time]:
            if link.closes_at:
                self.links.drop(link)
            elif not link.is_pinged:
                self.links.ping_for_waiters(link, time)
            elif link.due() + grace <= time:
                self._fail_link(link, link.timeout_failure(link.ping_sent, time), time)
        for operation in [operation for operation in self._operations if operation.due() <= time]:
            if min(operation.deadline, operation.due() + grace) <= time:
                self._on_timeout(operation, time)
        if not (self.is_paused or grace):
            self.links.check_silence(time)
        self._dispatch(time)
        self.leases.process_due(time)
        self._review_patient_calls(time)
        self._alarm = self._next_due(time)
        if grace and self._alarm <= time:
            self._alarm = min([time + min(grace, RECHECK_S), *(operation.deadline for operation in self._operations)])

    def note_lag(self, seconds: float, time: float) -> None:
        """Records that the transport's event loop ran a timer this late."""
        if seconds >= LAG_MIN_S:
            self._lag, self._lag_noted = max(seconds, self._recent_lag(time)), time
        self.is_lagging = self._lag > 0 and self._recent_lag(time) >= LAG_MIN_S

    def forget_lag(self) -> None:
        self._lag, self.is_lagging = 0.0, False

    def _recent_lag(self, time: float) -> float:
        return self._lag * math.pow(0.5, max(0.0, time - self._lag_noted) / LAG_HALF_LIFE_S)

    def _grace(self, time: float) -> float:
        """Returns the extra time that nodes get because this process is too busy to read their responses promptly.

        Reconnecting would make it busier still, until all its clients did nothing else. Deadlines are not extended.
        """
        if (lag := self._recent_lag(time)) < LAG_MIN_S:
            return 0.0
        timeout = min((operation.timeout for operation in self._operations), default=math.inf)
        return max(0.0, min(LAG_FACTOR * lag, GRACE_SHARE * (timeout - ATTEMPT_S)))

    def _review_patient_calls(self, time: float) -> None:
        """Ends the unanswered waits whose session is lost, and warns once if others have outlasted their timeout."""
        for operation in [each for each in self._operations if each.is_patient and not each.is_parked]:
            patience, since = operation.call.patience, operation.unanswered_since
            if patience is not None and patience.has_lost_session:
                self._cancel_wait(operation, SessionLost("It ended while the cluster was not responding."), time)
            elif self._outage_reported < since <= time - operation.timeout:
                self._outage_reported, error = time, operation.attempt_log.exhausted()
                self.links.quorum_hint.explain(error, since)
                message = f"still waiting for a lock, but the cluster is not responding: {error.last_error}"
                self.links.actions.append(Warn(message))

    def _cancel_wait(self, operation: Operation, result: Answer | LockdError, time: float) -> None:
        """Ends a Lock call without a node's response, and cancels its request in the background."""
        request, operation.request = operation.request, None  # It must not be acknowledged before it is cancelled.
        self._finish(operation, result, time)
        if request is not None:
            self._undo(request, time)

    def _next_due(self, time: float) -> float:
        found = min(*self.links.due(), math.inf if self.is_paused else self.links.silence_due(), math.inf)
        for operation in self._operations:
            found = min(found, operation.due())
        if self._queue and not self.is_paused:
            pauses = [operation.not_before for operation in self._queue]
            if self.links.current is None:
                pauses.append(self.links.picker.not_before)
            found = min(found, min((pause for pause in pauses if pause > time), default=math.inf))
        return found

    def _on_timeout(self, operation: Operation, time: float) -> None:
        if operation.result is not None:
            return
        link = operation.link or self.links.current
        endpoint = operation.call.endpoint or (link.endpoint if link else "")
        if time < operation.deadline:  # only the attempt has timed out, not the call
            if operation.link is not None:
                self._attempt_timed_out(operation, operation.link, time)
            return
        if operation.is_patient and operation.is_parked and link is not None and link.is_working(time):
            # The cluster would end the wait late, because its clock stood still during an outage.
            self._cancel_wait(operation, Answer(lockd_pb2.LockResponse(outcome=lockd_pb2.TIMED_OUT), time), time)
            return
        failure = operation.timeout_failure(endpoint, time, link.opened if link else 0.0)
        was_sent, link = operation.key != 0, operation.link
        error = operation.attempt_log.failed(failure) if endpoint else None
        self._finish(operation, error or operation.attempt_log.exhausted(), time)
        if was_sent:
            self._unanswered(operation, link, time)

    def _attempt_timed_out(self, operation: Operation, link: Link, time: float) -> None:
        """Leaves the link. An automatic renewal is repeated on it instead if it is alive and there is no other node."""
        failure = operation.timeout_failure(link.endpoint, time)
        if not operation.call.is_scheduled or failure.is_unresponsive or not self.links.picker.is_only(link.endpoint):
            self._fail_link(link, failure, time)
            return
        link.late[operation.key] = link.in_flight.pop(operation.key), operation.sent
        self._requeue([operation], failure, time)

    def _unanswered(self, operation: Operation, link: Link | None, time: float) -> None:
        """Checks the connection of a call that timed out after it was sent, and drops its link if it seems dead."""
        silence = self.links.unanswered(link, operation.call.endpoint, operation.sent, time)
        if link is not None and silence is not None:
            self._fail_link(link, silence, time)

    def _failed(self, operation: Operation, failure: Failure, time: float) -> None:
        """Retries or fails a call after a node rejected an attempt, or after the connection of a unary
        attempt ended.
        """
        link = operation.link
        operation.detach(time)
        if failure.is_timeout:
            self._unanswered(operation, link, time)
        failure = self.links.credentials.classify(failure, operation.credentials_version)
        error = operation.attempt_log.failed(failure)
        if isinstance(error, RequestTooOld) and operation.discard_stale_id(self._requests, time):
            self._clock = None
            self._queue.append(operation)
        elif failure.reason == RECONNECT and operation.may_reconnect():
            self._reconnect(operation, link, failure, time)
        elif error is not None and operation.is_background and failure.may_clear_up:
            self._retry(operation, time, time + REFUSED_PAUSE_S)
        elif error is not None or operation.call.endpoint:
            self._finish(operation, error or operation.attempt_log.exhausted(), time)
        else:
            if link is not None and link is self.links.current:
                self._requeue(self.links.fail_over(link, failure, time), failure, time)
                if failure.reason == NO_LEADER:
                    self.links.ask_status(link, time)  # find out how many nodes it reaches
            self._retry(operation, time, self.links.picker.not_before)
            self._pause_reconnect(time)
        self._dispatch(time)

    def _reconnect(self, operation: Operation, link: Link | None, failure: Failure, time: float) -> None:
        """Resends a call to the same node over a new connection, as the node requested."""
        if operation.call.endpoint:
            self._ask(operation, None, time)
            return
        if link is not None and link.is_stream and operation.call.method.field:
            self.links.reconnect(link, time)
            self._requeue(self.links.drop(link), failure, time)
        self._retry(operation, time, self.links.picker.not_before)

    def _fail_link(self, link: Link, failure: Failure, time: float) -> None:
        """Drops a failed link, and retries or fails the calls that were on it."""
        was_current = link is self.links.current
        failure = self.links.credentials.classify(failure, link.credentials_version)
        is_renewing = any(operation.call.is_scheduled for operation in self._operations)
        self._requeue(self.links.on_failure(link, failure, time, is_renewing=is_renewing), failure, time)
        if was_current and failure.code != "UNIMPLEMENTED":
            self._report_to_queue(failure, time)
            self._pause_reconnect(time)
        self._dispatch(time)

    def _pause_reconnect(self, time: float) -> None:
        """Delays the next link by a random time if all calls can spare it, as renewals and long waits can."""
        if self.links.current is None:
            self.links.picker.pause(time, least_slack(self._operations, time))

    def _requeue(self, operations: Sequence[Operation], failure: Failure, time: float) -> None:
        """Retries or fails the calls from a dropped link. Those that were never written cannot have taken effect."""
        for operation in operations:
            was_sent = operation.key != 0
            operation.detach(time)
            error = operation.attempt_log.failed(failure.for_calls_in_flight()) if was_sent else None
            if error is not None:
                self._finish(operation, error, time)
            else:
                self._retry(operation, time, 0.0)

    def _report_to_queue(self, failure: Failure, time: float) -> None:
        """Records a link's failure in the calls that are waiting for a link.

        Those calls fail now if the node rejected this client, or if no endpoint is usable.
        """
        unsent = replace(failure, sent=failure.is_refusal)
        is_hopeless = self.links.picker.is_hopeless(time)
        for operation in list(self._queue):
            if operation.result is None and not operation.key:
                error = operation.attempt_log.failed(unsent)
                # A proxy whose nodes are down closes connections, just like a node that expects TLS.
                keeps_trying = operation.is_background or (operation.is_patient and failure.give_up_after > 0)
                if is_hopeless and not keeps_trying and not operation.attempt_log.in_doubt:
                    error = error or operation.attempt_log.exhausted()
                if error is not None and not (operation.is_background and failure.may_clear_up):
                    self._finish(operation, error, time)

    def _retry(self, operation: Operation, time: float, not_before: float) -> None:
        operation.not_before = not_before
        self._alarm = min(self._alarm, operation.deadline, max(not_before, self.links.picker.not_before))
        if operation.has_time(max(time, not_before)):
            self._queue.append(operation)
        else:
            self._finish(operation, operation.attempt_log.exhausted(), time)

    def _undo(self, request: RequestId, time: float) -> None:
        """Cancels a request in the background, and retries until a node has confirmed that.

        A TakeOver that was granted cannot be cancelled, so its hold is released instead.
        """

        def done(cancel: Operation) -> None:
            result = cancel.result
            if not isinstance(result, ClientClosed):
                self.acknowledge(request)
            if isinstance(result, Answer) and result.message.token:
                self.background(unlock(result.message.token).issued_at(result.sent), cancel.ended)

        self.submit(cancel(request, math.inf), done, time).is_background = True

    def acknowledge(self, request: RequestId) -> None:
        """Lets the cluster forget a request of this client, because its outcome is known."""
        if request.client == self._requests.client:
            self._requests.answered(request.sequence)
