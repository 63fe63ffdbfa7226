"""Implements the client's protocol logic without I/O. Calls go in, and results and network actions come out.

The calls on a broken link are sent again on the next link, with the same request ids. A call that its caller abandons
is completed or cancelled in the background. `Links` chooses the node, `LeaseRenewer` schedules renewals, and
`ClusterSurvey` keeps the client in one cluster.

A transport drives the engine. It performs the actions in order, reports events with `received()`, `returned()` and
`broken()`, calls `due()` by the time in `alarm`, and writes the result of `take_outbox()` to each writable stream. Time
and randomness are arguments, and nothing here blocks. The engine is not thread-safe.
"""

import math
import os
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any

from lockd_client._config.credentials import Credentials
from lockd_client._core.cluster_survey import ClusterSurvey, is_tied_to_cluster, local_result
from lockd_client._core.clusters import Clusters, Decision
from lockd_client._core.endpoint_picker import EndpointPicker
from lockd_client._core.links import Action, CancelCall, Links, UnaryCall, Warn
from lockd_client._core.listening import Listening
from lockd_client._core.loop_lag import LoopLag
from lockd_client._core.operation import PING_S, Answer, Link, LinkState, Operation, ignore_result, least_slack
from lockd_client._core.renewals import LeaseRenewer
from lockd_client._core.request_ids import RequestIds, cancel
from lockd_client._core.retry import MISMATCH, NO_LEADER, RECONNECT, REFUSED_PAUSE_S, Failure, Repeat
from lockd_client._core.silence import PING_AFTER_S
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Call, OnAbandon
from lockd_client.errors import ClientClosed, LockdError, OutcomeUnknown, RequestTooOld, SessionLost, Unavailable
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId

Done = Callable[[Operation], None]

CLOCK_FRESH_S = 60.0
"""A cluster time older than this is fetched again, or new request ids would expire too soon."""
BACKGROUND_S = 300.0
"""The default timeout of a call that nobody waits for."""
OPERATIONS_MAX = 128
"""The maximum number of operations in one stream message."""
MESSAGE_BYTES = 256 * 1024
"""No more operations are added to a stream message once it has reached this size."""
RECHECK_S = 1.0
"""An attempt that has been given extra time because the event loop lags is checked this often."""

_TAKING = (methods.LOCK, methods.LOCK_BY_NAME, methods.CONVERT, methods.TAKE_OVER)


class Engine:
    """Sends one client's calls to the cluster, retries them, and renews its leases.

    `endpoints` must not be empty, and `timeout` is the default for each call, in seconds. `rng` returns a number from 0
    to 1 for jitter, and `random_bytes` generates the client's part of its request ids. `credentials` is the only part
    that reads files.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        credentials: Credentials,
        *,
        timeout: float,
        rng: Callable[[], float],
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self.timeout, self._rng, self._random_bytes = timeout, rng, random_bytes
        self._begin(endpoints, credentials)

    def _begin(self, endpoints: Sequence[str], credentials: Credentials) -> None:
        self.links = Links(EndpointPicker(endpoints, self._rng), credentials)
        self.leases = LeaseRenewer(self.submit, self._warn)
        self.survey = ClusterSurvey(Clusters(endpoints, self.timeout), self.submit, self._wake_at, self._warn)
        self.hold_checks: set[Callable[[], None]] = set()  # Each reads whether a hold is wanted, for lockd.testing.
        self._lag, self._listening = LoopLag(), Listening()
        self._outage_reported = -math.inf
        self._has_reached_node = False
        self._replaced_at = -math.inf  # when the client last switched to an unrelated cluster
        self._alarm = math.inf
        self.is_closed = False
        self.is_paused = False
        self.last_release = -math.inf  # when an Unlock or Cancel last ended
        self.is_ending = False  # the transport is waiting to close the engine
        self._requests = RequestIds(self._random_bytes)
        self._clock: tuple[int, float] | None = None  # the last cluster time, and when it was received
        self._operations: dict[Operation, None] = {}  # unfinished, oldest first
        self._queue: deque[Operation] = deque()  # waiting for a link, the cluster time or a backoff
        self._unary_calls: dict[int, Operation] = {}  # in flight as unary calls, by key

    @property
    def alarm(self) -> float:
        """The time by which the transport must call `due()`. It is infinite if no timer is running."""
        return self._alarm if self._alarm < self.leases.alarm else self.leases.alarm

    @property
    def clusters(self) -> Clusters:
        """The client's choice of a cluster."""
        return self.survey.clusters

    # ---- calls

    def submit(self, call: Call[Any], done: Done, time: float) -> Operation:
        """Starts a call. `done` is called once, with the engine locked, when `operation.result` has been set."""
        timeout = self.timeout if call.timeout is None else call.timeout
        operation = Operation(call, done, time, timeout)
        if call.patience is not None and (self._has_reached_node or not call.patience.needs_contact):
            operation.extend_if_patient()
        if not self._operations and self.links.current is None:
            self.links.picker.reset_backoff()
        self._operations[operation] = None
        if not (call.is_scheduled or call.endpoint):
            self.links.placement.calls.append(time)
        if operation.deadline < self._alarm:
            self._alarm = operation.deadline
        if self.is_closed:
            self._finish(operation, ClientClosed(), time)
        elif call.issued < self._replaced_at:
            self._finish(operation, local_result(call, time), time)
        elif call.endpoint:
            self._ask(operation, None, time)
        elif self.is_paused or self._queue or not self._send(operation, time):
            self._queue.append(operation)
            self.links.hurry(operation, time)
            self._dispatch(time)
        return operation

    def background(self, call: Call[Any], time: float) -> Operation:
        """Starts a call that nobody waits for. Its default timeout is BACKGROUND_S."""
        if call.timeout is None:
            call.timeout = BACKGROUND_S
        operation = self.submit(call, ignore_result, time)
        operation.is_background = True
        return operation

    def abandon(self, operation: Operation, time: float) -> None:
        """Drops, finishes or undoes a call whose caller has stopped waiting, as `call.on_abandon` specifies."""
        on_abandon, result = operation.call.on_abandon, operation.result
        if result is not None:
            if on_abandon is OnAbandon.CANCEL and isinstance(result, Answer):
                if operation.call.undo is not None:
                    operation.call.undo(operation)
                elif result.message.acquired:
                    self.background(calls.give_back(result.message.token).issued_at(result.sent), time)
            return
        operation.done = ignore_result
        operation.is_background = True
        if on_abandon is OnAbandon.FINISH:
            operation.last = max(operation.last, time + BACKGROUND_S)
            operation.deadline = max(operation.deadline, operation.last)
            return
        operation.attempt_log.in_doubt |= operation.key != 0 and operation.call.repeat is not Repeat.READ
        self._finish(operation, operation.attempt_log.exhausted(), time)

    def acknowledge(self, request: RequestId) -> None:
        """Lets the cluster forget a request of this client, because its outcome is known."""
        if request.client == self._requests.client:
            self._requests.answered(request.sequence)

    @property
    def unfinished(self) -> Collection[Operation]:
        """The calls that have no result yet, in the order in which they were made."""
        return self._operations

    @property
    def is_quiet(self) -> bool:
        """Whether no call is in flight, except those that wait for a lock in a node's queue."""
        return all(operation.is_parked or not operation.key for operation in self._operations)

    @property
    def has_background(self) -> bool:
        """Whether any unfinished call has no caller waiting for it."""
        return any(operation.is_background for operation in self._operations)

    # ---- the transport's interface

    def take_actions(self) -> list[Action]:
        actions = self.links.actions
        if actions:
            self.links.actions = []
        return actions

    def take_outbox(self, link: Link, time: float) -> lockd_pb2.StreamRequest | None:
        """Returns the next batch of operations to write to a link's stream, or None if there is nothing to write.

        `time` must not be later than the moment when the batch is sent, because leases are counted from it.
        """
        request = lockd_pb2.StreamRequest()
        if link.wants_ping:
            link.wants_ping, link.ping_key = False, next(self.links.keys)
            request.operations.add(id=link.ping_key, status=lockd_pb2.StatusRequest(brief=link.is_ping_brief))
        outbox, size, operations = link.outbox, 0, request.operations
        requests: RequestIds | None = self._requests
        for _ in range(0 if self.is_paused else min(len(outbox), OPERATIONS_MAX - len(operations))):
            operation, wire = outbox.popleft(), operations.add()
            wire.id = key = next(self.links.keys)
            wire.timeout_ms = operation.node_timeout_ms(time)
            link.in_flight[key] = operation
            message = getattr(wire, operation.call.method.field)
            operation.write_attempt(message, key, time, link.credentials_version, requests)
            if operation.request is not None:
                requests = None  # one acknowledgement per message is enough
            if outbox and (size := size + message.ByteSize()) >= MESSAGE_BYTES:
                break
        if not operations:
            return None
        if not link.client:  # The node sends notices only to a client that has named itself.
            link.client = request.client = self._requests.client
        self._alarm = min(self._alarm, time + PING_AFTER_S)  # the earliest timer that an attempt can start
        return request

    def received(self, link: Link, response: lockd_pb2.StreamResponse, time: float) -> None:
        """Handles a message that arrived on a link's stream."""
        if link not in self.links.all:
            return
        link.last_response = time
        if response.notices:
            self.leases.heed(response.notices, time)
        if response.stalled:
            link.is_stalled = True
            self._wake_at(self._listening.plan(self.links, time))
        is_first = True
        for result in response.results[:]:
            operation, what = link.in_flight.get(result.id), result.WhichOneof("what")
            if operation is None or what != operation.call.method.field:
                self._other_result(link, result, time)
                continue
            message = getattr(result, what)
            if what == "lock" and message.outcome == lockd_pb2.QUEUED:
                self._clock = (message.clock_ms, time)
                operation.on_queued(message.queue_position, time)
                self._on_link_works(link, time)
                self._alarm = min(self._alarm, time + PING_S)
            elif is_first or (what == "unlock" and message.outcome == lockd_pb2.STOPPING):
                is_first = False  # the clock and the link need only one update per message
                self._answered(operation, message, time)
            else:
                self._finish(operation, Answer(message, operation.sent), time)
        if leader := response.leader_address:
            link.leaderless = 0
            if leader != link.endpoint:
                self.links.prefer(link, leader, time, is_slow=response.slow_disk)
        if link.state is LinkState.DRAINING:
            self.links.close_if_idle(link)

    def returned(self, key: int, result: Any, time: float) -> None:
        """Handles the end of a unary call. `result` is its response or a Failure."""
        operation = self._unary_calls.pop(key, None)
        if operation is None:
            link = self.links.by_ping_key(key)
            if link is not None:
                self._on_status(link, result, time)
            elif silent := self.links.on_probe(key, result, time):
                self._fail_link(silent, silent.timeout_failure(silent.ping_sent, time), time)
        elif isinstance(result, Failure):
            self._failed(operation, result, time)
        else:
            self._answered(operation, result, time)

    def broken(self, link: Link, failure: Failure, time: float) -> None:
        """Handles the end of a link's stream."""
        if link in self.links.all:
            self._fail_link(link, failure, time)

    def due(self, time: float) -> None:
        """Runs the timers that are due: surveys, link and call timeouts, renewals and lease expiries."""
        self._review_cluster(time)
        self._requests.expire(time)
        self.links.refresh(time, may_open=not self.is_paused)
        grace = self._lag.grace(self._operations, time)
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
        if time >= self._listening.due and not self.is_paused:
            self._listening.attempt(self.links, time, holds_locks=bool(self.leases))
        self._review_patient_calls(time)
        self._alarm = min([*self.links.due(), *(operation.due() for operation in self._operations)], default=math.inf)
        if not self.is_paused:
            self._wake_at(min(self.links.silence_due(), self._listening.due, self.links.backoff_end(self._queue, time)))
        if grace and self._alarm <= time:
            self._alarm = min([time + min(grace, RECHECK_S), *(operation.deadline for operation in self._operations)])
        self._wake_at(self.clusters.survey_ends())

    def note_lag(self, seconds: float, time: float) -> None:
        """Records that the transport's event loop ran a timer this late."""
        self._lag.note(seconds, time)

    def forget_lag(self) -> None:
        self._lag = LoopLag()

    @property
    def is_lagging(self) -> bool:
        """Whether the transport's event loop has recently run its timers late."""
        return self._lag.is_lagging

    # ---- lifecycle

    def pause(self) -> None:
        """Stops sending calls until `resume()` is called."""
        self.is_paused = True

    def resume(self, time: float) -> None:
        self.is_paused = False
        for link in self.links.all:
            if link.outbox:
                self.links.actions.append(link)
        self._dispatch(time)

    def disconnect(self, time: float) -> None:
        """Drops all links. The calls that were on them are retried on new links."""
        self.clusters.abandon_survey()
        self._end_probes(time)
        for link in list(self.links.all):
            broke = Failure(endpoint=link.endpoint, code="CANCELLED", details="the client closed the connection")
            self._requeue(self.links.drop(link), broke, time)
        self._dispatch(time)

    def close(self, time: float) -> None:
        """Fails all calls with ClientClosed, and stops renewing leases."""
        self.is_closed = True
        self.leases.take_all()
        self.clusters.abandon_survey()
        for operation in list(self._operations):
            self._finish(operation, ClientClosed(), time)
        self._queue.clear()
        self.disconnect(time)

    def retarget(self, endpoints: Sequence[str], credentials: Credentials, time: float) -> None:
        """Starts afresh with another cluster, which gets no earlier token. Leases are lost, and calls fail."""
        self._switch_cluster(time)
        self.close(time)
        old = self.links
        self._begin(endpoints, credentials)
        # The transport has yet to close the old links, and a late response must not match a new call.
        self.links.actions, self.links.keys, self._replaced_at = old.actions, old.keys, time

    def reset_after_fork(self) -> None:
        """Marks the parent's leases as lost in a forked child, and forgets the parent's calls and links."""
        for lease in self.leases.take_all():
            lease.is_inherited = True
            lease.lose()
        self.links = Links(EndpointPicker(self.links.picker.endpoints, self.links.picker.rng), self.links.credentials)
        self._requests = RequestIds(self._random_bytes)
        self.clusters.abandon_survey()
        self.survey.take_probes()
        self._operations.clear()
        self._queue.clear()
        self._unary_calls.clear()
        self.is_paused = False
        self._alarm = math.inf

    # ---- sending

    def _dispatch(self, time: float) -> None:
        """Sends the queued calls that are ready, and opens a link if there is none."""
        if self.links.current is None and self.leases and not self.is_paused:
            self._wake_at(self._listening.plan(self.links, time))
        while self._queue and self._queue[0].result is not None:
            self._queue.popleft()  # it finished while it was queued
        if self.is_paused or self.is_closed or not self._queue:
            return
        self.links.ensure_link(self._queue, time)
        if self.links.ready is None:
            opens = self.links.picker.not_before if self.links.current is None else self.links.current.due()
            self._alarm = min(self._alarm, opens)
            return
        for _ in range(len(self._queue)):
            operation = self._queue.popleft()
            if operation.result is None and not self._send(operation, time):
                self._queue.append(operation)

    def _send(self, operation: Operation, time: float) -> bool:
        """Sends a call. Returns False if it must wait for a link, for the cluster time or for its backoff."""
        link, call, clusters = self.links.current, operation.call, self.survey.clusters
        if link is None or link.state is not LinkState.OPEN or operation.not_before > time or clusters.is_provisional:
            return False
        if clusters.is_outvoted and call.method in _TAKING:
            return self._refuse_outvoted(operation, time)
        if call.needs_id and operation.request is None:
            if self._clock is None or time - self._clock[1] > CLOCK_FRESH_S:
                self.links.ask_status(link, time)  # the response has the cluster time
                return False
            operation.request, operation.id_created = self._requests.new(self._clock[0]), time
        operation.link = link
        if not (link.is_stream and call.method.field):
            self._ask(operation, link, time)
            return True
        if not link.outbox:
            self.links.actions.append(link)
        if call.method in methods.RENEWALS:
            operation.limit_renewal_attempt(time)
            link.outbox.appendleft(operation)
        else:
            if operation.is_patient:
                operation.attempt_s = max(operation.attempt_s, operation.slack(time))
            link.outbox.append(operation)
        return True

    def _ask(self, operation: Operation, link: Link | None, time: float) -> None:
        """Sends a call as a unary RPC. `link` is None if the call is addressed to a specific endpoint."""
        call, credentials, key = operation.call, self.links.credentials, next(self.links.keys)
        self._unary_calls[key] = operation
        message = call.method.request()
        operation.write_attempt(
            message, key, time, credentials.version if link else credentials.reload(), self._requests
        )
        if call.wait:
            operation.park()  # a unary call gets no notice that it was queued
        timeout = operation.unary_timeout(time, len(self.links.picker.endpoints)) if link else operation.timeout
        endpoint, cluster_id = (link.endpoint, self.clusters.id) if link else (call.endpoint, "")
        self.links.actions.append(UnaryCall(key, endpoint, call.method, message, timeout, cluster_id))

    # ---- responses

    def _other_result(self, link: Link, result: lockd_pb2.Result, time: float) -> None:
        """Handles a stream result that is a ping response, an error, a late response, or that of an abandoned call."""
        key, is_error = result.id, result.WhichOneof("what") == "error"
        if key == link.ping_key:
            # An open link has already failed to carry a call, so a mere ping does not end the move to another node.
            may_return = link.state is LinkState.OPENING or self.links.current is None
            if link.closes_at and may_return and result.status.leader_id:
                self.links.restore(link, time)
            if not link.closes_at:
                self._on_status(link, link.failure(result.error) if is_error else result.status, time)
            elif link.late:
                link.ping_key = 0
            else:
                self.links.drop(link)
        elif is_error and key in link.in_flight:
            self._failed(link.in_flight.pop(key), link.failure(result.error), time)
        elif key in link.late:
            self._late_result(link, result, *link.late.pop(key), time)

    def _late_result(self, link: Link, result: lockd_pb2.Result, renewal: Operation, sent: float, time: float) -> None:
        """Handles the result of a renewal's earlier attempt. The new lease is counted from when that was `sent`."""
        field = renewal.call.method.field
        if not result.HasField(field):
            return  # It is an error, and the renewal is being retried anyway.
        if link.closes_at:
            self.links.restore(link, time)
        if link is self.links.current and link.endpoint != self.links.picker.last_working:
            self.links.settle(link)
        if renewal.result is None:
            self._finish(renewal, Answer(getattr(result, field), sent), time)
        self._dispatch(time)

    def _on_status(self, link: Link, result: lockd_pb2.StatusResponse | Failure, time: float) -> None:
        link.last_response = time
        status = None if isinstance(result, Failure) else result
        if isinstance(result, Failure) and result.code != "UNIMPLEMENTED":
            self._fail_link(link, result, time)
            return
        if status is not None:
            if link.is_ping_brief and not status.node_id:
                self._clock = (status.clock_ms, time)
                self.links.on_brief_status(link, status, time)
                self._dispatch(time)
                return
            if not self._admit(link, status, time):
                return
            self._clock = (status.clock_ms, time)
            if not status.leader_id:
                self._alarm = min(self._alarm, time + PING_S)
        if not self._has_reached_node:
            self._has_reached_node = True
            for operation in self._operations:
                operation.extend_if_patient()
        if link is self.links.standby and status is not None and status.leader_id:
            moved = Failure(endpoint=link.endpoint, code="CANCELLED", details="the client moved to this node")
            self._requeue(self.links.take_long_waits(link, time), moved, time)
        if self.links.on_status(link, status, time):
            if link.is_stream and link.client != self._requests.client:  # The ping preceded the first request id.
                self.links.ask_status(link, time)
            if self.leases and not self._operations:  # No call will show that the link works.
                self._on_link_works(link, time)
            self._conclude_if_due(time)
            self._dispatch(time)
        else:
            details = "the node has been without a leader for a while"
            no_leader = Failure(endpoint=link.endpoint, code="UNAVAILABLE", reason=NO_LEADER, details=details)
            self._fail_link(link, no_leader, time)

    def _answered(self, operation: Operation, message: Any, time: float) -> None:
        link = operation.link
        if link is not None:  # A call to a named endpoint may have been answered by another cluster.
            if operation.call.method.field:
                self._clock = (message.clock_ms, time)
            link.last_response = time
            self._on_link_works(link, time)
            if operation.call.is_scheduled:
                self.links.review(link, time)
        if operation.call.method is methods.UNLOCK and message.outcome == lockd_pb2.STOPPING:
            self._retry(operation, time, operation.ask_again(time))
        else:
            self._finish(operation, Answer(message, operation.sent), time)

    def _on_link_works(self, link: Link, time: float) -> None:
        if link is self.links.current and link.endpoint != self.links.picker.last_working:
            self.links.settle(link)
            if self.clusters.expects_id:  # A new cluster has its ID by the time that it answers calls.
                self.links.ask_status(link, time)

    def _finish(self, operation: Operation, result: Answer | LockdError, time: float) -> None:
        """Ends a call: removes it from its link, settles its request id, and notifies its caller."""
        self._operations.pop(operation, None)
        link, key, request = operation.link, operation.key, operation.request
        if self._unary_calls and self._unary_calls.pop(key, None) is not None:
            self.links.actions.append(CancelCall(key))
        elif link is not None:
            if key:
                link.in_flight.pop(key, None)
            else:
                link.outbox.remove(operation)
            if link.state is LinkState.DRAINING:
                self.links.close_if_idle(link)
        is_unknown = False
        if not isinstance(result, Answer):
            self.links.quorum_hint.explain(result, operation.began)
            result = self.survey.explain(result, operation)
            is_unknown = isinstance(result, OutcomeUnknown)
        operation.result, operation.ended = result, time
        if operation.call.method is methods.UNLOCK or operation.call.method is methods.CANCEL:
            self.last_release = time
        if request is not None and not self.is_closed:
            if is_unknown and operation.call.undo is not None:
                operation.call.undo(operation)
            elif is_unknown and operation.call.on_abandon is OnAbandon.CANCEL:
                self._undo(request, time)
            elif request.client == self._requests.client:
                if is_unknown:
                    self._requests.keep_open(request.sequence, time)
                else:
                    self._requests.answered(request.sequence)
        operation.done(operation)

    def _warn(self, message: str) -> None:
        self.links.actions.append(Warn(message))

    # ---- timers

    def _wake_at(self, time: float) -> None:
        self._alarm = min(self._alarm, time)

    def _review_patient_calls(self, time: float) -> None:
        """Ends the unanswered waits whose session is lost, and warns once if others have outlasted their timeout."""
        for operation in [each for each in self._operations if each.is_patient and not each.is_parked]:
            patience, since = operation.call.patience, operation.unanswered_since
            if patience is not None and patience.has_lost_session:
                self._cancel_wait(operation, SessionLost("It ended while the cluster was not responding."), time)
            elif self._outage_reported < since <= time - operation.timeout:
                self._outage_reported, error = time, operation.attempt_log.exhausted()
                self.links.quorum_hint.explain(error, since)
                self._warn(f"still waiting for a lock, but the cluster is not responding: {error.last_error}")

    def _cancel_wait(self, operation: Operation, result: Answer | LockdError, time: float) -> None:
        """Ends a Lock call without a node's response, and cancels its request in the background."""
        request, operation.request = operation.request, None  # It must not be acknowledged before it is cancelled.
        self._finish(operation, result, time)
        if request is not None:
            self._undo(request, time)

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

    # ---- failures

    def _failed(self, operation: Operation, failure: Failure, time: float) -> None:
        """Retries or fails a call after a node rejected an attempt, or a unary attempt lost its connection."""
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
        if link.state is LinkState.OPENING and not failure.from_node:
            self.clusters.note_failure(link.endpoint)
        was_current = link is self.links.current
        failure = self.links.credentials.classify(failure, link.credentials_version)
        is_renewing = any(operation.call.is_scheduled for operation in self._operations)
        self._requeue(self.links.on_failure(link, failure, time, is_renewing=is_renewing), failure, time)
        if was_current and failure.code != "UNIMPLEMENTED":
            self._report_to_queue(failure, time)
            self._wake_at(self._listening.plan(self.links, time))  # A grant may not have its lease yet.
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
                self.background(calls.unlock(result.message.token).issued_at(result.sent), cancel.ended)

        self.submit(cancel(request, math.inf), done, time).is_background = True

    # ---- staying in one cluster

    def _review_cluster(self, time: float) -> None:
        """Concludes a survey that is due, and starts another if the choice of the cluster is still unconfirmed."""
        self._conclude_if_due(time)
        if not self.is_paused and self.links.ready is not None and self.clusters.wants_recheck(time):
            if self.clusters.expects_id:
                self.links.ask_status(self.links.ready, time)
            if self.clusters.needs_survey:
                self.survey.start({}, time)

    def _admit(self, link: Link, status: lockd_pb2.StatusResponse, time: float) -> bool:
        """Returns whether a node belongs to the client's cluster, and drops its link if it does not."""
        is_named_leader = link is self.links.standby and not self.clusters.id
        was_ours = link.state is not LinkState.OPENING or is_named_leader
        failure = self.survey.check_node(link.endpoint, status, time, was_ours=was_ours)
        if failure is not None:
            self._fail_link(link, failure, time)
            self._conclude_if_due(time)
        return failure is None

    def _end_probes(self, time: float) -> None:
        for probe in self.survey.take_probes():
            if probe.result is None:
                self._finish(probe, Unavailable(), time)

    def _conclude_if_due(self, time: float) -> None:
        """Ends the running survey if it has waited long enough, and acts on its decision."""
        if time < (ends := self.clusters.survey_ends()):
            self._wake_at(ends)
            return
        decision = self.survey.conclude(time, is_connected=self.links.ready is not None)
        self._end_probes(time)
        if decision is Decision.START_AFRESH:
            self._switch_cluster(time)
        elif decision is Decision.UNDECIDED:
            self._disconnect_undecided(time)
        if decision in (Decision.MOVE, Decision.START_AFRESH):
            self._clock = None
            self.links.picker.reset_backoff()
            self.disconnect(time)
        self._dispatch(time)

    def _disconnect_undecided(self, time: float) -> None:
        """Disconnects from the first node and fails the waiting calls, because no cluster could be chosen."""
        self._clock = None
        if self.clusters.is_split:
            for operation in list(self._queue):
                if operation.result is None and not operation.is_background:
                    self._finish(operation, operation.attempt_log.exhausted(), time)
        for link in list(self.links.all):
            details = "the client has not yet determined which cluster the node belongs to"
            failure = Failure(endpoint=link.endpoint, code="UNAVAILABLE", reason=MISMATCH, details=details)
            self._fail_link(link, failure, time)

    def _switch_cluster(self, time: float) -> None:
        """Drops all leases and calls of the old cluster, because the new one may reuse their tokens and session IDs."""
        self._replaced_at = time
        for lease in self.leases.take_all():
            lease.lose()
        for operation in list(self._operations):
            call = operation.call
            if operation.result is not None or call.endpoint:
                continue
            if is_tied_to_cluster(call):
                self._finish(operation, local_result(call, time), time)
            elif call.request is None and not operation.key:
                operation.forget_request(self._requests)  # Its ID has a time limit by the old cluster's clock.

    def _refuse_outvoted(self, operation: Operation, time: float) -> bool:
        """Rejects a lock request, because other clients with the same endpoints take their locks in another cluster.

        The mistake may have been corrected since the last survey. So the call first waits for a new one, in which case
        this returns False.
        """
        if not self.clusters.conflict_since(operation.began):
            self.survey.start({}, time)
            return False
        self._finish(operation, operation.attempt_log.exhausted(), time)
        return True
