"""Implements acquiring, holding and releasing a lock, for both the blocking and asyncio lock objects.

The methods that need the network are flows: generators that yield calls and are sent their results. Each transport runs
them in its own way.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any

from lockd_client._core.engine import Engine
from lockd_client._core.leases import Lease
from lockd_client._core.lock_timeout import lock_timeout
from lockd_client._core.retry import WITHDRAWN, Repeat
from lockd_client._core.session_state import Driver, LeaseOwner, SessionState, renew_if_short
from lockd_client._rpc import calls, methods, translate
from lockd_client._rpc.arguments import build, check_type, milliseconds, rename, seconds, wrong_type
from lockd_client._rpc.calls import Call, OnAbandon, default_owner
from lockd_client._rpc.calls import Flow as Flow
from lockd_client.clock import deadline_of, now
from lockd_client.errors import (
    CallFailed,
    DeadlockError,
    InvalidArgument,
    LockdError,
    LockLost,
    NotOwned,
    OutcomeUnknown,
    SessionLost,
    UpgradeRefused,
)
from lockd_client.proto import lockd_pb2
from lockd_client.values import NO_DEADLINE, PASSED, LockAnswer, Outcome, RequestId, State

TRIES_MAX = 3
"""After its wait has ended, a request that was lost or withdrawn is retried until it has had this many tries."""
FOREVER_MS = -1
"""The value of `wait_ms` that means no time limit."""
WAIT_MS_MAX = 2**63 - 1


class LockSpec:
    """The validated arguments of a lock object, from which its requests are built.

    `names` has `(name, shared)` pairs. `ttl` is ignored for a hold in a session. The constructor raises InvalidArgument
    if an argument has the wrong type or sign.
    """

    def __init__(
        self,
        *,
        names: tuple[tuple[str, bool], ...],
        ttl: float | timedelta,
        owner: str | None = None,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        lock_delay: float | timedelta = 0.0,
        reentrant: bool = False,
    ) -> None:
        self.names, self.ttl, self.reentrant = names, seconds(ttl, "ttl"), reentrant
        self.aliases: dict[str, str] = {}
        """The names by which errors call arguments that the user passed under another name."""
        self._owner, self._metadata = owner, metadata
        name, shared = names[0] if len(names) == 1 else ("", False)
        if name is None:
            raise wrong_type("name", "a str", name)
        self._template = build(
            lockd_pb2.LockRequest,
            name=name,
            mode=translate.mode_message(shared),
            ttl_ms=milliseconds(self.ttl),
            owner=owner or "",
            reason=reason,
            reentrant=reentrant,
            lock_delay_ms=milliseconds(seconds(lock_delay, "lock_delay")) if lock_delay != 0 else 0,
        )
        if len(names) > 1:
            self._template.wants.extend(build(lockd_pb2.Want, name=n, mode=translate.mode_message(s)) for n, s in names)
        if metadata:
            self.message()  # reports invalid metadata now, not at the first acquire

    def message(self, session_id: int = 0, agent: str = "", wait: float = 0.0) -> lockd_pb2.LockRequest:
        """Builds the request for one attempt to acquire the lock, which may wait for `wait` seconds."""
        message = lockd_pb2.LockRequest()
        message.CopyFrom(self._template)
        if self._owner is None:
            message.owner = default_owner()
        if self._metadata:
            message.MergeFrom(build(lockd_pb2.LockRequest, metadata=self._metadata))
        if session_id:
            message.session_id, message.ttl_ms = session_id, 0
        message.agent = agent
        if wait:
            message.wait_ms = FOREVER_MS if wait == math.inf else min(milliseconds(wait), WAIT_MS_MAX)
        return message


def lock(
    wants: LockSpec,
    *,
    session_id: int = 0,
    agent: str = "",
    wait: float = 0.0,
    request: RequestId | None = None,
    timeout: float | None = None,
    on_abandon: OnAbandon = OnAbandon.DROP,
) -> Call[LockAnswer]:
    check_type(request, RequestId, "request")
    message = wants.message(session_id=session_id, agent=agent, wait=wait)
    return Call(
        method=methods.LOCK,
        message=message,
        decode=partial(_lock_answer, bool(message.ttl_ms)),
        repeat=Repeat.SAFE,
        needs_id=True,
        request=request,
        wait=wait,
        timeout=timeout,
        on_abandon=on_abandon,
    )


def _lock_answer(has_lease: bool, message: lockd_pb2.LockResponse, sent: float) -> LockAnswer:
    """Converts a Lock response. `has_lease` says whether the hold has a TTL of its own."""
    remaining, waited = message.lease_remaining_ms / 1000, message.waited_ms / 1000
    deadline = PASSED
    if message.acquired:
        deadline = deadline_of(sent, remaining, waited) if has_lease else NO_DEADLINE
    return LockAnswer(
        acquired=message.acquired,
        outcome=translate.OUTCOMES.get(message.outcome, Outcome.UNSPECIFIED),
        token=message.token,
        lease_remaining=remaining,
        deadline=deadline,
        holders=translate.holders_of(message.holders, message.clock_ms) if message.holders else (),
        clock_ms=message.clock_ms,
        waited=waited,
        waiters=message.waiters,
        delayed_until_ms=message.delayed_until_ms,
        cycle=translate.cycle_of(message.cycle) if message.cycle else (),
        count=message.count,
        sent=sent,
    )


@dataclass(slots=True)
class Grant:
    """The part of a successful Lock response that a lock object needs. `deadline` assumes that the hold has a TTL."""

    token: int
    deadline: float
    sent: float


def acquire_call(wants: LockSpec, session_id: int, agent: str, wait: float) -> Call[Grant | LockAnswer]:
    """Returns the Lock call for a lock object. Its result is a Grant, or a LockAnswer if the lock was not granted."""
    message = wants.message(session_id, agent, wait)
    return Call(methods.LOCK, message, _grant, Repeat.SAFE, needs_id=True, wait=wait, on_abandon=OnAbandon.CANCEL)


def _grant(message: lockd_pb2.LockResponse, sent: float) -> Grant | LockAnswer:
    if not message.acquired:
        return _lock_answer(False, message, sent)
    return Grant(message.token, deadline_of(sent, message.lease_remaining_ms / 1000, message.waited_ms / 1000), sent)


def try_lock_flow(wants: LockSpec, agent: str, request: RequestId | None) -> Flow[LockAnswer]:
    """Tries to acquire a lock without waiting.

    Pass the `request` id of an earlier call to learn that call's outcome.
    """
    tries = 1
    while True:
        try:
            answer: LockAnswer = yield lock(wants, agent=agent, request=request)
            return answer
        except LockdError as error:
            if error.reason != WITHDRAWN or request is not None or tries == TRIES_MAX:
                raise
        tries += 1


def checked_progress(within: float | timedelta | None, *, renews: bool) -> float:
    """Validates `progress_within` and returns it in seconds. `renews` says whether the lock renews its own lease."""
    if within is None:
        return math.inf
    if not renews:
        raise InvalidArgument("progress_within requires auto_renew and a ttl, and no session or reentrant")
    return seconds(within, "progress_within", allow_zero=False, allow_infinity=True)


class LockState(LeaseOwner):
    """The state of one lock object, which has at most one hold at a time.

    `session` is a flow that returns the session in which to hold the lock. Without it, each hold has its own lease.
    """

    def __init__(
        self,
        driver: Driver,
        wants: LockSpec,
        *,
        auto_renew: bool,
        signal: Callable[[bool], object],
        session: Callable[[], Flow[SessionState]] | None = None,
        progress_within: float = math.inf,
    ) -> None:
        super().__init__(driver, signal)
        self.wants = wants
        self.token = 0
        self.count = 0  # unreleased re-entrant acquisitions
        self.lease: Lease | None = None
        self._auto_renew = auto_renew
        self._progress_within = progress_within
        self._session = session
        self._in_managed_session = False
        self._has_ended = False  # the hold has ended, although its session may be alive
        self._unwatch: Callable[[], None]  # removes the lease listener; set while the lock is held

    @property
    def is_owned(self) -> bool:
        """Whether the lock is held, judged by the client's own clock."""
        return self.state() not in (None, State.LOST)

    @property
    def is_taken(self) -> bool:
        """Whether the lock was acquired and not yet released. It may have been lost since."""
        return self.lease is not None

    def forget_inherited_hold(self) -> None:
        """Forgets the parent's hold in a forked child, so that the child can acquire the lock itself."""
        self._clear()

    def remaining(self) -> float:
        return 0.0 if self.lease is None or self._has_ended else self.lease.remaining(now())

    def state(self) -> State | None:
        if self.lease is None:
            return None
        return State.LOST if self._has_ended else self.lease.state(now())

    def check(self) -> None:
        """Raises LockLost if the lock was lost, or NotOwned if it was not acquired."""
        self._require_held()

    def progress(self) -> None:
        """Records progress so that renewals continue, after making the same checks as `check()`."""
        lease = self._require_held()
        with self.driver.locked_engine() as engine:
            lease.progress(now())
            if lease in engine.leases:
                engine.leases.keep(lease)

    def acquire(self, agent: str, end: float, *, must_succeed: bool = False) -> Flow[bool]:
        """Acquires the lock, waiting until the time `end` at most, and returns whether it was acquired.

        `must_succeed` is for `with` blocks, and raises LockTimeout instead of returning False. A re-entrant acquisition
        raises LockLost if the existing hold was lost.
        """
        if self.lease is not None:
            self._require_held()
        refusal = None
        for tries in count(1):
            session = None if self._session is None else (yield from self._session())
            session_id = 0 if session is None else session.id
            left = math.inf if end == math.inf else max(0.0, end - now())
            try:
                answer = yield acquire_call(self.wants, session_id, agent, left)
            except LockdError as error:
                if error.reason != WITHDRAWN:
                    rename(error, **{"wait": "wait" if must_succeed else "timeout"} | self.wants.aliases)
                    raise
            else:
                if isinstance(answer, Grant):
                    if (yield from self._adopt_grant(answer, session)):
                        return True
                elif not _should_retry(answer):
                    refusal = answer
                    break
            if tries >= TRIES_MAX and now() >= end:
                break
        if must_succeed:
            raise lock_timeout(self.wants.names, refusal)
        return False

    def release(self) -> Flow[None]:
        """Releases one acquisition of the lock. If the call fails or is interrupted, it continues in the background.

        Raises NotOwned if nothing is held. If the lock was lost, each outstanding acquisition raises LockLost.
        """
        lease, token = self.lease, self.token
        with self.driver.locked_engine() as engine:
            if lease is None or self.lease is not lease or self.token != token:  # another thread released it first
                raise NotOwned(self._names())
            was_lost = self._has_ended or lease.has_expired(now())
            if was_lost and not lease.is_inherited:
                if lease.has_expired(now()):  # if only the hold has ended, its session lives on
                    engine.leases.lose(lease, now())
                engine.background(calls.unlock(token).issued_at(lease.opened), now())
            self.count -= 1
            if not self.count:
                self._forget(engine)
        if was_lost:
            raise LockLost(self._names())
        try:
            answer = yield calls.unlock(token, on_abandon=OnAbandon.FINISH).issued_at(lease.opened)
        except LockdError as error:
            # If the call may have taken effect, reuse its id. A new id could release a second acquisition.
            request = error.request if isinstance(error, OutcomeUnknown) else None
            self.in_background(calls.unlock(token, request=request).issued_at(lease.opened))
            raise
        if not answer.released:
            with self.driver.locked_engine():
                if self.token == token:
                    self._mark_ended(lease)
            raise LockLost(self._names())

    def abandon(self) -> None:
        """Lets the hold expire with its TTL or its session, because the lock object was garbage-collected.

        A finalizer calls this, so it must be safe in any thread and at any moment.
        """
        lease = self.lease
        if lease is None:
            return
        if not lease.session_id:
            lease.renews = False
        elif self._in_managed_session:
            lease.abandon(self._release_calls)

    def roll_back(self, count: int, token: int) -> bool:
        """Releases, in the background, an acquisition beyond `count` that the caller never learned of.

        Returns False if there is none: the hold was released, and another thread may have acquired the object since.
        """
        lease = self.lease
        if lease is None or self.token != token or self.count <= count:
            return False
        with self.driver.locked_engine() as engine:
            engine.background(calls.unlock(self.token).issued_at(lease.opened), now())
            self.count = count
            if not count:
                self._forget(engine)
        return True

    def locked(self) -> Flow[bool]:
        """Asks the cluster whether anyone holds any of the locks."""
        for name, _ in self.wants.names:
            if (yield calls.is_locked(name)):
                return True
        return False

    def _adopt_grant(self, answer: Grant, session: SessionState | None) -> Flow[bool]:
        """Starts holding a granted lock. Returns False if the hold has already ended or is about to expire."""
        try:
            if session is not None:
                lease = session.require_open()
            else:
                lease = Lease(
                    self.wants.ttl,
                    deadline=answer.deadline if self.wants.ttl else NO_DEADLINE,
                    sent=answer.sent,
                    token=answer.token,
                    renews=self._auto_renew,
                    progress_within=self._progress_within,
                )
                if lease.is_expiring(now()) and not (yield from renew_if_short(lease)):
                    self.in_background(calls.unlock(answer.token).issued_at(answer.sent))
                    return False
            with self.driver.locked_engine() as engine:
                if lease.is_lost:
                    raise SessionLost
                if self.count and self.token != answer.token:  # the earlier hold ended unnoticed
                    self._mark_ended(lease)
                    raise LockLost(self._names())
                self.token, self.count = answer.token, self.count + 1
                if self.lease is not lease:
                    self.lease, self._was_lost = lease, False
                    self._unwatch = lease.listen(partial(self.on_lease_state, lease))
                if session is None:
                    if self._progress_within < math.inf:
                        lease.progress(now())
                    engine.leases.keep(lease)
                else:
                    self._in_managed_session = session.is_managed
        except BaseException:
            self.in_background(calls.unlock(answer.token).issued_at(answer.sent))
            raise
        return True

    def _require_held(self) -> Lease:
        lease = self.lease
        if lease is None:
            raise NotOwned
        if self._has_ended or lease.has_expired(now()):
            raise LockLost(self._names())
        return lease

    def _mark_ended(self, lease: Lease) -> None:
        """Reports the hold as lost, without ending its session. The engine must be locked."""
        if not self._has_ended:
            self._has_ended = True
            self.on_lease_state(lease, State.LOST)

    def _release_calls(self) -> list[Call[Any]]:
        """Reports an abandoned hold as lost, and returns the calls that release it. The engine must be locked."""
        lease, unlocks = self.lease, [calls.unlock(self.token) for _ in range(self.count)]
        if lease is None:
            return []
        self._unwatch()
        self._clear()
        self.on_lease_state(lease, State.LOST)
        return unlocks

    def _forget(self, engine: Engine) -> None:
        self._unwatch()
        if self.lease is not None and not self.lease.session_id:
            engine.leases.forget(self.lease)
        self._clear()

    def _clear(self) -> None:
        self.lease, self.token, self.count, self._has_ended = None, 0, 0, False

    def _names(self) -> str:
        return ", ".join(name for name, _ in self.wants.names)


def _should_retry(answer: LockAnswer) -> bool:
    """Returns whether a request that was not granted should be repeated, because its hold ended before the response.

    It returns False if the lock is unavailable, and raises for a deadlock or a rejected upgrade.
    """
    match answer.outcome:
        case Outcome.LOST:
            return True
        case Outcome.HELD_BY_OTHER | Outcome.TIMED_OUT | Outcome.CANCELLED:
            return False
        case Outcome.DEADLOCK:
            cycle = " -> ".join(f"{link.owner} ({link.agent}) waits for {link.name}" for link in answer.cycle)
            raise DeadlockError(cycle, cycle=answer.cycle)
        case Outcome.UPGRADE_REFUSED:
            raise UpgradeRefused
        case _:
            raise CallFailed(f"the node returned an outcome that this client does not know: {answer.outcome}")
