"""Runs the flows of locks and sessions step by step, so that a test decides each response and what happens between."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from lockd_client._config.settings import Settings
from lockd_client._engine.engine import Engine
from lockd_client._holds.lock_calls import Grant, lock_answer
from lockd_client._holds.lock_spec import LockSpec
from lockd_client._holds.minimum_hold import state_class
from lockd_client._holds.session_state import SessionState
from lockd_client._rpc.calls import Flow
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.translate import Opened
from lockd_client.clock import now
from lockd_client.proto import lockd_pb2
from lockd_client.values import Outcome, RenewAnswer, UnlockAnswer
from tests.support.client_time import ClientClock

TTL = 30
BUSY = lock_answer(False, lockd_pb2.LockResponse(outcome=lockd_pb2.TIMED_OUT), 0)
RELEASED = UnlockAnswer(released=True, outcome=Outcome.RELEASED, holders=())
NOT_HELD = UnlockAnswer(released=False, outcome=Outcome.NOT_HELD, holders=())
NOT_RENEWED = RenewAnswer(renewed=False, lease_remaining=0, deadline=0)


def grant(token: int = 7, *, left: float = TTL, **fields: Any) -> Grant:
    return Grant(token, deadline=now() + left, sent=now(), **fields)


def renewed(left: float = TTL) -> RenewAnswer:
    return RenewAnswer(renewed=True, lease_remaining=left, deadline=now() + left, sent=now())


def opened(session_id: int = 1, *, left: float = TTL) -> Opened:
    return Opened(session_id, TTL, renewed(left))


class Steps:
    """Runs a flow up to its next `call`, or to its end."""

    def __init__(self, flow: Flow[Any]) -> None:
        self._flow = flow
        self.call: Any = None
        self.answer(None)

    def answer(self, response: object) -> Any:
        """Answers the call with a response or an error, and returns the next call."""
        try:
            self.call = self._flow.throw(response) if isinstance(response, BaseException) else self._flow.send(response)
        except StopIteration as stop:
            self.call = None
            self._result = stop.value
        return self.call

    def finish(self, *responses: object) -> Any:
        """Answers exactly the remaining calls, and returns the flow's result."""
        for response in responses:
            assert self.call, "the flow has ended early"
            self.answer(response)
        assert not self.call
        return self._result


def play(flow: Flow[Any], *responses: object) -> Any:
    return Steps(flow).finish(*responses)


class Driver:
    """A transport whose engine is not connected, so that its background calls stay unanswered."""

    def __init__(self, clock: ClientClock, endpoints: tuple[str, ...] = ("a:1",)) -> None:
        settings = Settings(endpoints=endpoints)
        self.engine = Engine(settings.endpoints, Credentials(settings), timeout=10, rng=lambda: 1.0)
        self.clock = clock
        self.before: list[Callable[[], object]] = []
        """These run once before the engine is next locked, as another thread might."""
        self.deferred: list[Callable[[], object]] | None = None
        """If this is a list, the caller counts as a finalizer."""
        self.losses: list[str] = []
        """This gets "lock" or "session" whenever one of them signals its loss."""

    @contextmanager
    def locked_engine(self) -> Iterator[Engine]:
        while self.before:
            self.before.pop()()
        yield self.engine

    def schedule_callback(self, callback: Callable[[], object], owner: object = None) -> None:
        callback()

    def defer_if_finalizing(self, work: Callable[[], object]) -> bool:
        if self.deferred is not None:
            self.deferred.append(work)
        return self.deferred is not None

    def session(self, *, is_managed: bool = False) -> Any:
        session = SessionState(self, TTL, None, lambda _: self.losses.append("session"), is_managed=is_managed)
        play(session.open(), opened())
        return session

    def lock(self, *, state: dict[str, Any] | None = None, session: Any = None, **options: Any) -> Any:
        """Returns the state of a lock object for `a`. `options` are for its spec, and `state` for its constructor."""
        spec = LockSpec(**{"names": (("a", False),), "ttl": TTL, "reentrant": bool(session), **options})
        arguments = {"auto_renew": True, "session": session and session.get, **(state or {})}
        return state_class(spec)(self, spec, signal=lambda _: self.losses.append("lock"), **arguments)

    def held(self, *, times: int = 1, **options: Any) -> Any:
        """Works like `lock()`, but also acquires the lock with the token 7."""
        lock = self.lock(**options)
        for _ in range(times):
            assert play(lock.acquire("agent", 0), grant())
        return lock

    def pass_time(self, seconds: float) -> None:
        """Advances the clock, and then runs the timers of the leases."""
        self.clock.advance(seconds)
        self.engine.leases.process_due(now())

    def break_hold(self, *, within: float = 0, **fields: Any) -> None:
        notice = lockd_pb2.Notice(token=7, session_id=1, stop_ms=round(1000 * within), **fields)
        self.engine.leases.handle_notices([notice], now())

    @property
    def calls(self) -> list[Any]:
        return [operation.call for operation in self.engine.unfinished]

    @property
    def background(self) -> list[str]:
        """Describes the calls that the engine is making by itself, as in `Unlock 7 lost`."""
        return [describe(call) for call in self.calls]


def describe(call: Any) -> str:
    message = call.message
    number = getattr(message, "token", 0) or message.session_id
    flags = [flag for flag in ("lost", "unused", "succeeded", "finished") if getattr(message, flag, False)]
    return " ".join([type(message).__name__.removesuffix("Request"), str(number), *flags])
