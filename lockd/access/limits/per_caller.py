"""What one caller may have of a node at a time: turns of its event loop, memory for answers that it has not read, calls
in work, and places in the replicated state.

Places are checked against what this node has applied, which lags by the commands on their way: a burst may go over a
limit by as much as its caller may have in flight.
"""

from collections.abc import Container, Iterable
from time import monotonic
from typing import Any, Protocol

from lockd.access.caller import Caller
from lockd.access.errors import Refused
from lockd.access.limits.memory import Memory
from lockd.access.limits.send_buffers import Unsent as Unsent  # reexport
from lockd.access.limits.shared import Room as Room  # reexport
from lockd.access.limits.slots import check_limit, check_share, limit_met
from lockd.access.rules import RULES, Rule
from lockd.config import Limits
from lockd.machine import commands as c
from lockd.machine.constants import MARK_RANGES_MAX, RECORD_KEEP_MS
from lockd.machine.state import State

SPAN_S = 10.0
"""Requests are counted together that came within such a time."""

KEPT_SPANS = int(RECORD_KEEP_MS / 1000 / SPAN_S) + 1

CONNECTIONS_MIN = 1000
"""So many are kept without a look at whether they still have anything; later, twice as many as had something then."""

COMMON = (c.Acquire, c.Release)

_RECORDED = frozenset(kind for kind, rule in RULES.items() if rule.is_recorded)
_PLACES_A_MARK = 1 + MARK_RANGES_MAX
"""At most."""


class _Replica(Protocol):
    state: State


class Allowance:
    """Calls in work, and places in the state."""

    def __init__(self, replica: _Replica, limits: Limits) -> None:
        self._replica, self._limits = replica, limits
        self.in_work: dict[str, int] = {}
        """Calls of this node by their callers' keys, and by weight; those that wait for locks are not among them. Who
        has none takes no memory.
        """
        self.waiting: dict[str, int] = {}
        """Those."""
        self._waiters_max = min(limits.waiters_per_name_max, limits.waiters_per_session_max)
        self._unnamed = Unnamed()
        self._memory = Memory(limits.state_bytes_max)

    def room(self, key: str, *, frees: bool = False) -> int:
        """How much more weight a caller may have in work. What frees a hold or keeps it has room of its own: twice what
        the others have.
        """
        return self._limits.calls_per_caller_max * (2 if frees else 1) - self.in_work.get(key, 0)

    def is_roomy(self, key: str, weight: int) -> bool:
        """Whether check() would pass any COMMON commands of this weight. That is asked once for all of a message."""
        state, limits = self._replica.state, self._limits
        return (
            self.in_work.get(key, 0) + weight <= limits.calls_per_caller_max
            and self.waiting.get(key, 0) < limits.waits_per_caller_max
            and len(state.waiters) < self._waiters_max
            and len(state.records) + len(state.marks) * _PLACES_A_MARK < limits.records_per_caller_max
            and (monotonic() < self._memory.roomy_until or self._memory.is_roomy(state))
        )

    def check(self, command: c.Command, rule: Rule, caller: Caller) -> None:
        """Whether a call may begin. Raises Refused."""
        room = 2 if rule.frees else 1
        used, bound = self.in_work.get(caller.key, 0), room * self._limits.calls_per_caller_max
        if used >= bound:
            raise limit_met("calls_per_caller_max", used, bound)
        if rule.is_recorded:
            try:
                self._check_places(command, caller, room)
            except Refused:
                if not self._is_on_record(command):  # such a one takes no new place
                    raise
        elif isinstance(command, c.Register):
            self._check_registry(command)

    def take(self, caller: Caller, commands: Iterable[c.Command], weight: int) -> None:
        """For calls that begin. weight: of all of them."""
        self.in_work[caller.key] = self.in_work.get(caller.key, 0) + weight
        if not caller.identity and (places := _places(commands)):
            self._unnamed.asked(caller.key, places)

    def park(self, key: str, weight: int) -> None:
        """A call that was in work waits for a lock from now on."""
        _drop(self.in_work, key, weight)
        self.waiting[key] = self.waiting.get(key, 0) + 1

    def end(self, key: str, weight: int, *, is_parked: bool) -> None:
        """Of a call."""
        if is_parked:
            _drop(self.waiting, key, 1)
        else:
            _drop(self.in_work, key, weight)

    def opened(self, session: int, caller: Caller) -> None:
        if not caller.identity:
            self._unnamed.opened(caller.key, session, self._replica.state.leases)

    def _check_registry(self, command: c.Register) -> None:
        """A name that has an entry takes no new place."""
        state = self._replica.state
        if not state.registered(command.kind, command.name):
            check_limit("registered_max", len(state.registry), self._limits.registered_max)
            self._memory.check(command, state)

    def _is_on_record(self, command: Any) -> bool:
        key = command.key if type(command) is c.Cancel else command.request.key
        return key in self._replica.state.records

    def _check_places(self, command: c.Command, caller: Caller, room: int) -> None:
        """Who has how much is looked up where all callers together have as much as one may."""
        state, limits = self._replica.state, self._limits
        self._memory.check(command, state)
        if len(state.records) + len(state.marks) * _PLACES_A_MARK >= limits.records_per_caller_max:
            self._check_records(caller, room * limits.records_per_caller_max)
        if type(command) is c.Acquire:
            if command.wait_ms:
                waits = self.waiting.get(caller.key, 0)
                if waits >= limits.waits_per_caller_max:
                    raise limit_met("waits_per_caller_max", waits, limits.waits_per_caller_max)
                if len(state.waiters) >= self._waiters_max:
                    self._check_waiters(command)
        elif type(command) is c.OpenSession:
            used, bound = state.sessions_of(caller.identity), limits.sessions_per_caller_max
            if used >= bound:
                opened = self._unnamed.sessions(caller.key, state.leases)
                _check_own("sessions_per_caller_max", used, bound, caller, opened)
        elif type(command) is c.CreateCredential:
            check_limit("tokens_max", len(state.credentials), limits.tokens_max)

    def _check_records(self, caller: Caller, bound: int) -> None:
        state = self._replica.state
        used = state.records_of(caller.identity) + state.marks_of(caller.identity)
        if used >= bound:
            _check_own("records_per_caller_max", used, bound, caller, self._unnamed.requests(caller.key))

    def _check_waiters(self, command: c.Acquire) -> None:
        state, limits = self._replica.state, self._limits
        for name, _ in command.wants:
            check_limit("waiters_per_name_max", state.waiters_of(name), limits.waiters_per_name_max)
        if command.session:
            in_session = state.waiters_in(command.session)
            check_limit("waiters_per_session_max", in_session, limits.waiters_per_session_max)


def _check_own(name: str, used: int, bound: int, caller: Caller, own: int) -> None:
    """used: by the caller's identity, which all have in common whom nobody asks who they are. own: of that, what is
    this connection's. Together they have twice the bound.
    """
    if caller.identity:
        check_limit(name, used, bound)
    else:
        check_limit(name, own, bound)
        check_share(name, own, used, 2 * bound)


def _drop(counts: dict[str, int], key: str, count: int) -> None:
    left = counts[key] - count
    if left:
        counts[key] = left
    else:
        del counts[key]


def _places(commands: Iterable[Any]) -> int:
    """How many they may take on record: their own, and one for each range of what their clients have answers to."""
    places = 0
    for command in commands:
        if type(command) in _RECORDED:
            answered = None if type(command) is c.Cancel else command.request.answered
            places += 1 + len(answered.ranges) if answered else 1
    return places


class Unnamed:
    """What those callers have whom nobody asks who they are: each connection counts as one. The state knows their sum.

    Records that outlive their time, since what they tell of is still held, count for all alone.
    """

    def __init__(self) -> None:
        self._sessions: dict[str, set[int]] = {}
        self._sweep_sessions_at = CONNECTIONS_MIN
        self._requests: dict[str, dict[int, int]] = {}
        self._sweep_requests_at = CONNECTIONS_MIN

    def opened(self, key: str, session: int, alive: Container[int]) -> None:
        self._sessions.setdefault(key, set()).add(session)
        if len(self._sessions) > self._sweep_sessions_at:
            self._sessions = {each: left for each in self._sessions if (left := self._left(each, alive))}
            self._sweep_sessions_at = max(CONNECTIONS_MIN, 2 * len(self._sessions))

    def sessions(self, key: str, alive: Container[int]) -> int:
        """How many this connection has opened that are alive."""
        left = self._left(key, alive)
        if left:
            self._sessions[key] = left
        else:
            self._sessions.pop(key, None)
        return len(left)

    def _left(self, key: str, alive: Container[int]) -> set[int]:
        return {session for session in self._sessions.get(key, ()) if session in alive}

    def asked(self, key: str, records: int = 1) -> None:
        """A request that takes so many places on record."""
        span = int(monotonic() / SPAN_S)
        spans = self._requests.get(key)
        if spans is None:
            if len(self._requests) >= self._sweep_requests_at:
                self._requests = {each: old for each, old in self._requests.items() if max(old) > span - KEPT_SPANS}
                self._sweep_requests_at = max(CONNECTIONS_MIN, 2 * len(self._requests))
            spans = self._requests[key] = {}
        spans[span] = spans.get(span, 0) + records
        if len(spans) > KEPT_SPANS:
            del spans[min(spans)]

    def requests(self, key: str) -> int:
        """How many places its requests may still take."""
        first = int(monotonic() / SPAN_S) - KEPT_SPANS
        return sum(count for span, count in self._requests.get(key, {}).items() if span > first)
