"""How locks are asked for and held, without saying how calls are made: flows, which yield calls and are sent what they
answer. Pure but for the clock. Blocking and asyncio objects (locks.py, aio_locks.py) run the same flows.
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

TRIES_MAX = 3  # of an acquisition whose time is over and that was lost, or withdrawn, on its way
FOREVER_MS = -1  # of a wait
WAIT_MS_MAX = 2**63 - 1


class LockSpec:
    """What a Lock asks for. names: with `shared` each. ttl: seconds; not used where a session carries the hold."""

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
        """Raises InvalidArgument."""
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
            self.message()  # whoever makes a lock is told at once what cannot be sent

    def message(self, session_id: int = 0, agent: str = "", wait: float = 0.0) -> lockd_pb2.LockRequest:
        """Raises InvalidArgument."""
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
        identified=True,
        request=request,
        wait=wait,
        timeout=timeout,
        on_abandon=on_abandon,
    )


def _lock_answer(has_lease: bool, message: lockd_pb2.LockResponse, sent: float) -> LockAnswer:
    """has_lease: whether the hold has one of its own."""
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
    """What a lock object needs of a LockAnswer. deadline: as if the hold had a lease of its own."""

    token: int
    deadline: float
    sent: float


def acquire_call(wants: LockSpec, session_id: int, agent: str, wait: float) -> Call[Grant | LockAnswer]:
    """The Lock of a lock object. It has a LockAnswer only where it is not granted."""
    message = wants.message(session_id, agent, wait)
    return Call(methods.LOCK, message, _grant, Repeat.SAFE, identified=True, wait=wait, on_abandon=OnAbandon.CANCEL)


def _grant(message: lockd_pb2.LockResponse, sent: float) -> Grant | LockAnswer:
    if not message.acquired:
        return _lock_answer(False, message, sent)
    return Grant(message.token, deadline_of(sent, message.lease_remaining_ms / 1000, message.waited_ms / 1000), sent)


def try_lock_flow(wants: LockSpec, agent: str, request: RequestId | None) -> Flow[LockAnswer]:
    """A lock that is taken, or not, without waiting. request: that of an earlier call, to learn what became of it."""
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
    """renews: whether the lock has a lease of its own that is renewed. Raises InvalidArgument."""
    if within is None:
        return math.inf
    if not renews:
        raise InvalidArgument("progress_within requires auto_renew and a ttl, and no session or reentrant")
    return seconds(within, "progress_within", allow_zero=False, allow_infinity=True)


class LockState(LeaseOwner):
    """One hold at a time, of one lock or of a set."""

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
        """session: a flow that answers the session to hold it in; None: a lease of its own."""
        super().__init__(driver, signal)
        self.wants = wants
        self.token = 0
        self.count = 0  # re-entrant acquisitions that were not released yet
        self.lease: Lease | None = None
        self._auto_renew = auto_renew
        self._progress_within = progress_within
        self._session = session
        self._in_managed_session = False
        self._has_ended = False  # the hold ended, its session did not
        self._unwatch: Callable[[], None]  # while something is held

    @property
    def is_owned(self) -> bool:
        """Whether it is held, by this client's own clock."""
        return self.state() not in (None, State.LOST)

    @property
    def is_taken(self) -> bool:
        """Whether something was acquired and not released. It may have been lost since."""
        return self.lease is not None

    def leave_to_parent(self) -> None:
        """In a child after a fork, before it acquires for itself."""
        self._clear()

    def remaining(self) -> float:
        return 0.0 if self.lease is None or self._has_ended else self.lease.remaining(now())

    def state(self) -> State | None:
        if self.lease is None:
            return None
        return State.LOST if self._has_ended else self.lease.state(now())

    def check(self) -> None:
        """Raises LockLost, NotOwned."""
        self._require_held()

    def progress(self) -> None:
        """Raises LockLost, NotOwned."""
        lease = self._require_held()
        with self.driver.inside() as engine:
            lease.progress(now())
            if lease in engine.leases:
                engine.leases.keep(lease)

    def acquire(self, agent: str, end: float, *, must_succeed: bool = False) -> Flow[bool]:
        """end: the moment until which it may wait; infinite for as long as it takes. Raises LockLost where it holds it
        already, and lost it.

        `must_succeed` is for `with` blocks, and raises LockTimeout instead of returning False.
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
        """Raises NotOwned, LockLost: as often as it was acquired. What is interrupted, or fails, goes on in the
        background.
        """
        lease, token = self.lease, self.token
        with self.driver.inside() as engine:
            if lease is None or self.lease is not lease or self.token != token:  # another thread was quicker
                raise NotOwned(self._names())
            was_lost = self._has_ended or lease.has_expired(now())
            if was_lost and not lease.is_inherited:
                if lease.has_expired(now()):  # a session may live on, if only the hold has ended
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
            # Under the same id where it may have been done: a new one would take a second count off.
            request = error.request if isinstance(error, OutcomeUnknown) else None
            self.in_background(calls.unlock(token, request=request).issued_at(lease.opened))
            raise
        if not answer.released:
            with self.driver.inside():
                if self.token == token:
                    self._mark_ended(lease)
            raise LockLost(self._names())

    def abandon(self) -> None:
        """Nobody has the lock object any more: its hold ends with its ttl, or with its session. At any moment, in any
        thread.
        """
        lease = self.lease
        if lease is None:
            return
        if not lease.session_id:
            lease.renews = False
        elif self._in_managed_session:
            lease.abandon(self._release_calls)

    def roll_back(self, count: int, token: int) -> bool:
        """Releases in the background what was acquired beyond `count`, of which nobody was told. False: nothing; it
        was released, and it may be another's by now.
        """
        lease = self.lease
        if lease is None or self.token != token or self.count <= count:
            return False
        with self.driver.inside() as engine:
            engine.background(calls.unlock(self.token).issued_at(lease.opened), now())
            self.count = count
            if not count:
                self._forget(engine)
        return True

    def locked(self) -> Flow[bool]:
        """Asks the cluster whether anybody holds the lock."""
        for name, _ in self.wants.names:
            if (yield calls.is_locked(name)):
                return True
        return False

    def _adopt_grant(self, answer: Grant, session: SessionState | None) -> Flow[bool]:
        """False where the hold ended on the way, or too little of it would be left."""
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
            with self.driver.inside() as engine:
                if lease.is_lost:
                    raise SessionLost
                if self.count and self.token != answer.token:  # what was held has ended, and nobody was told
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
        """Inside. It has ended, its session may not have."""
        if not self._has_ended:
            self._has_ended = True
            self.on_lease_state(lease, State.LOST)

    def _release_calls(self) -> list[Call[Any]]:
        """Inside. The calls that end what was forsaken."""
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
    """Whether another request may be granted. Raises what a refusal means; otherwise somebody else holds the lock."""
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
