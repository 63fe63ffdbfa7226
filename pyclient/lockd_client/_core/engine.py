"""Implements the client's protocol logic without I/O. Calls go in, and results and network actions come out.

This module has the path of a successful call. `recovery.py` handles failures, and `cluster_survey.py` keeps the client
in one cluster. A call that its caller abandons is completed or cancelled in the background.

A transport drives the engine. It performs the actions in order, reports events with `received()`, `returned()` and
`broken()`, calls `due()` by the time in `alarm`, and writes the result of `take_outbox()` to each writable stream. Time
and randomness are arguments, and nothing here blocks. The engine is not thread-safe.
"""

import math
import os
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Any

from lockd_client._config.credentials import Credentials
from lockd_client._core.cluster_survey import ClusterSurvey
from lockd_client._core.clusters import Clusters
from lockd_client._core.endpoint_picker import EndpointPicker
from lockd_client._core.links import Action, CancelCall, Links, UnaryCall
from lockd_client._core.operation import PING_S, Answer, Link, LinkState, Operation, ignore_result
from lockd_client._core.recovery import Done
from lockd_client._core.renewals import LeaseRenewer
from lockd_client._core.request_ids import RequestIds
from lockd_client._core.retry import NO_LEADER, Failure, Repeat
from lockd_client._core.silence import PING_AFTER_S
from lockd_client._rpc import calls, methods
from lockd_client._rpc.calls import Call, OnAbandon
from lockd_client.errors import ClientClosed, LockdError, OutcomeUnknown
from lockd_client.proto import lockd_pb2

CLOCK_FRESH_S = 60.0
"""A cluster time older than this is fetched again, or new request ids would expire too soon."""
BACKGROUND_S = 300.0
"""The default timeout of a call that nobody waits for."""
OPERATIONS_MAX = 128
"""The maximum number of operations in one stream message."""
MESSAGE_BYTES = 256 * 1024
"""No more operations are added to a stream message once it has reached this size."""

_TAKING = (methods.LOCK, methods.LOCK_BY_NAME, methods.CONVERT, methods.TAKE_OVER)


class Engine(ClusterSurvey):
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
        self.timeout = timeout
        self.links = Links(EndpointPicker(endpoints, rng), credentials)
        self.leases = LeaseRenewer(self.submit)
        self.clusters = Clusters(endpoints, timeout)
        self.hold_checks: set[Callable[[], None]] = set()  # Each reads whether a hold is wanted, for lockd.testing.
        self._probes = []
        self._has_reached_node = False
        self._replaced_at = -math.inf
        self._alarm = math.inf
        self.is_closed = False
        self.is_paused = False
        self.last_release = -math.inf  # when an Unlock or Cancel last ended
        self.is_ending = False  # the transport is waiting to close the engine
        self._random_bytes = random_bytes
        self._requests = RequestIds(random_bytes)
        self._clock: tuple[int, float] | None = None  # the last cluster time, and when it was received
        self._operations: dict[Operation, None] = {}  # unfinished, oldest first
        self._queue: deque[Operation] = deque()  # waiting for a link, the cluster time or a backoff
        self._unary_calls: dict[int, Operation] = {}  # in flight as unary calls, by key

    @property
    def alarm(self) -> float:
        """The time by which the transport must call `due()`. It is infinite if no timer is running."""
        return self._alarm if self._alarm < self.leases.alarm else self.leases.alarm

    # ---- calls

    def submit(self, call: Call[Any], done: Done, time: float) -> Operation:
        """Starts a call. `done` is called once, with the engine locked, when `operation.result` has been set."""
        timeout = self.timeout if call.timeout is None else call.timeout
        operation = Operation(call, done, time, timeout)
        if call.patience is not None and call.patience.is_active and self._has_reached_node:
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
            self._answer_locally(operation, time)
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
                    self.background(calls.unlock(result.message.token).issued_at(result.sent), time)
            return
        operation.done = ignore_result
        operation.is_background = True
        if on_abandon is OnAbandon.FINISH:
            operation.last = max(operation.last, time + BACKGROUND_S)
            operation.deadline = max(operation.deadline, operation.last)
            return
        operation.attempt_log.in_doubt |= operation.key != 0 and operation.call.repeat is not Repeat.READ
        self._finish(operation, operation.attempt_log.exhausted(), time)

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
        self._alarm = min(self._alarm, time + PING_AFTER_S)  # the earliest timer that an attempt can start
        return request

    def received(self, link: Link, response: lockd_pb2.StreamResponse, time: float) -> None:
        """Handles a message that arrived on a link's stream."""
        if link not in self.links.all:
            return
        link.last_response = time
        is_first = True
        for result in response.results[:]:
            operation, what = link.in_flight.get(result.id), result.WhichOneof("what")
            if operation is None or what != operation.call.method.field:
                self._other_result(link, result, time)
                continue
            message = getattr(result, what)
            if what == "lock" and message.outcome == lockd_pb2.QUEUED:
                self._clock = (message.clock_ms, time)
                operation.on_queued()
                self._on_link_works(link, time)
                self._alarm = min(self._alarm, time + PING_S)
            elif is_first:  # the clock and the link need only one update per message
                is_first = False
                self._answered(operation, message, time)
            else:
                self._finish(operation, Answer(message, operation.sent), time)
        if leader := response.leader_address:
            link.leaderless = 0
            if leader != link.endpoint:
                self.links.prefer(link, leader, time)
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

    def reset_after_fork(self) -> None:
        """Marks the parent's leases as lost in a forked child, and forgets the parent's calls and links."""
        for lease in self.leases.take_all():
            lease.is_inherited = True
            lease.lose()
        self.links = Links(EndpointPicker(self.links.picker.endpoints, self.links.picker.rng), self.links.credentials)
        self._requests = RequestIds(self._random_bytes)
        self.clusters.abandon_survey()
        self._probes.clear()
        self._operations.clear()
        self._queue.clear()
        self._unary_calls.clear()
        self.is_paused = False
        self._alarm = math.inf

    # ---- sending

    def _dispatch(self, time: float) -> None:
        """Sends the queued calls that are ready, and opens a link if there is none."""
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
        link, call = self.links.current, operation.call
        if (
            link is None
            or link.state is not LinkState.OPEN
            or operation.not_before > time
            or self.clusters.is_provisional
        ):
            return False
        if self.clusters.is_outvoted and call.method in _TAKING:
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
            result = self._explained(result, operation)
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
