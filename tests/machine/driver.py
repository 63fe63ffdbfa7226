"""Drives a state machine in tests, one log entry at a time.

Each command built here gets a fresh call from a node whose lease never ends, and a fresh request ID unless one is
given. A test therefore states only the fields that it is about.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import count
from typing import Any

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine.apply import VERSION, apply
from lockd.machine.outcomes import (
    Answer,
    Applied,
    Event,
    EventKind,
    Granted,
    Holder,
    LockState,
    Opened,
    Outcome,
    Queued,
)
from lockd.machine.state import State
from lockd.machine.tables import Change, NodeLease, Value

FOREVER = 2**60
EXCLUSIVE, SHARED = c.Mode.EXCLUSIVE, c.Mode.SHARED
LIFE = 7
"""The incarnation of nodes 1, 2 and 3, whose leases never end."""

Wanted = str | c.Want | c.Slots
_fresh = count(1)


def call(node: int = 1, life: int = LIFE) -> c.CallId:
    """Returns a call ID that has not been used before."""
    return c.CallId(node, life, next(_fresh))


def free_key(id: bytes = b"", *, caller: str = "ann") -> c.Key:
    return c.Key(caller, c.FREE_ID + (id or b"fresh %d" % next(_fresh)))


def client_key(sequence: int, *, client: int = 1, caller: str = "ann") -> c.Key:
    """Returns a request key as a client library builds it, from a client ID and a sequence number."""
    return c.Key(caller, c.CLIENT_ID + client.to_bytes(16, "big") + sequence.to_bytes(8, "big"))


def request(
    key: c.Key | None = None,
    *,
    asked: bytes = b"digest",
    not_after_ms: int = FOREVER,
    answered: c.Answered | None = None,
) -> c.Request:
    return c.Request(key or free_key(), asked, not_after_ms, answered)


def lock(*names: Wanted, mode: c.Mode = EXCLUSIVE, req: c.Request | None = None, **how: Any) -> c.Acquire:
    """Builds an Acquire for these locks. Plain names get `mode`, and further keywords are fields of the command."""
    return c.Acquire(**{"call": call(), **_wanted(names, mode), **how}, request=req or request())


def _wanted(names: tuple[Wanted, ...], mode: c.Mode) -> dict[str, Any]:
    wants = [c.Want(name, mode) if isinstance(name, str) else name for name in names]
    return {
        "wants": tuple(c.Want(want.name, c.Mode.SLOTS) if isinstance(want, c.Slots) else want for want in wants),
        "slots": tuple(want for want in wants if isinstance(want, c.Slots)),
    }


def convert(token: int, *names: Wanted, caller: str = "ann") -> c.Convert:
    return c.Convert(call=call(), request=request(free_key(caller=caller)), token=token, **_wanted(names, EXCLUSIVE))


def take_over(token: int, *, caller: str = "ann", **how: Any) -> c.TakeOver:
    """Builds a TakeOver. Its lease lasts for a second, unless `session` or `ttl_ms` is given."""
    how = how if "session" in how else {"ttl_ms": 1_000, **how}
    return c.TakeOver(call=call(), request=request(free_key(caller=caller)), token=token, **how)


def set_size(name: str, size: int) -> c.SetSize:
    return c.SetSize(call=call(), request=request(), name=name, size=size)


def read_lock(*names: str, req: c.Request | None = None, **how: Any) -> c.Acquire:
    return lock(*names, mode=SHARED, req=req, **how)


def shared(name: str) -> c.Want:
    return c.Want(name, SHARED)


def tree(prefix: str) -> c.Want:
    return c.Want(prefix, c.Mode.EXCLUSIVE_TREE)


def shared_tree(prefix: str) -> c.Want:
    return c.Want(prefix, c.Mode.SHARED_TREE)


def slots(name: str, take: int = 1, *, of: int = 0) -> c.Slots:
    return c.Slots(name, take, of)


def exclusive(name: str) -> c.Want:
    return c.Want(name, EXCLUSIVE)


def unlock(token: int, *, name: str = "", req: c.Request | None = None, caller: str = "ann") -> c.Release:
    return c.Release(call=call(), request=req or request(free_key(caller=caller)), token=token, name=name)


def unlock_in(session: int, name: str, agent: str, *, req: c.Request | None = None) -> c.Release:
    return c.Release(call=call(), request=req or request(), session=session, name=name, agent=agent)


def unlock_by_name(name: str, *, req: c.Request | None = None, caller: str = "ann") -> c.Release:
    return c.Release(call=call(), request=req or request(free_key(caller=caller)), name=name, by_name=True)


def break_lock(token: int, *, reason: str = "", by: str = "", caller: str = "ann", credential: str = "") -> c.Release:
    who: dict[str, Any] = {"request": request(free_key(caller=caller)), "owner": by, "credential": credential}
    return c.Release(call=call(), token=token, force=True, reason=reason, **who)


def stop(token: int, stop_ms: int = 10_000, **how: Any) -> c.Release:
    """Builds an admin's Release that tells a holder to stop."""
    how = {"request": request(free_key(caller="ops")), "force": True, **how}
    return c.Release(call=call(), token=token, stop_ms=stop_ms, **how)


def renew(token: int, ttl_ms: int, *, caller: str = "ann") -> c.Renew:
    return c.Renew(call=call(), caller=caller, token=token, ttl_ms=ttl_ms)


def cancel(ask: c.Acquire | c.Convert | c.TakeOver | c.Key) -> c.Cancel:
    return c.Cancel(call=call(), key=ask if isinstance(ask, c.Key) else ask.request.key)


def withdraw(ask: c.Acquire | c.Convert | c.TakeOver, *, ended: c.CallId | None = None) -> c.Withdraw:
    """Builds the Withdraw that a node proposes when the call of this attempt has ended."""
    return c.Withdraw(call=call(), key=ask.request.key, ended=ended or ask.call)


def open_session(ttl_ms: int = 10_000, *, req: c.Request | None = None, owner: str = "") -> c.OpenSession:
    return c.OpenSession(call=call(), request=req or request(), ttl_ms=ttl_ms, owner=owner)


def keep_alive(session: int, *, caller: str = "ann") -> c.KeepAlive:
    return c.KeepAlive(call=call(), caller=caller, session=session)


def close(session: int, *, caller: str = "ann") -> c.CloseSession:
    return c.CloseSession(call=call(), caller=caller, session=session)


def open_node(node: int, life: int) -> c.OpenNode:
    return c.OpenNode(call=call(node, life))


def is_locked(name: str) -> c.IsLocked:
    return c.IsLocked(call=call(), name=name)


def get(name: str, limit: int = 100) -> c.Get:
    return c.Get(call=call(), name=name, limit=limit)


def barrier() -> c.Barrier:
    return c.Barrier(call=call())


def again[AskedT: (c.Acquire, c.Release, c.OpenSession, c.Convert, c.TakeOver, c.SetSize, c.CancelRun, c.SetPause)](
    command: AskedT, *, node: int = 2, life: int = LIFE, attempt: int | None = None
) -> AskedT:
    """Returns the same request under a new call. The attempt number stays the same unless `attempt` is given."""
    other = replace(command, call=call(node, life))
    if attempt is not None:
        assert isinstance(other, c.Acquire)
        other = replace(other, attempt=attempt)
    return other


def whole(state: State) -> list[Change]:
    return list(state.all_records())


class Machine:
    """Wraps a state in epoch 1, with the clock at 0, no locks held, and endless leases for nodes 1, 2 and 3.

    After each entry, it checks the invariants, and that a store which follows the changes could restore the state.
    """

    def __init__(self, *, epoch: int = 1, version: int = VERSION) -> None:
        self.state = State()
        for node in (1, 2, 3):
            self.state.put_node(NodeLease(node, LIFE, FOREVER))
        self.stored: dict[tuple[str, object], Value | None] = {("scalars", None): self.state.scalars}
        self.changed: list[Change] = []
        """The rows that the last entry changed."""
        self.answers: defaultdict[c.CallId, list[Outcome]] = defaultdict(list)
        """Every answer that each call has received, in order."""
        self.events: list[Event] = []
        """Every event so far."""
        self._follow()
        self.begin(epoch, version=version)

    # -- entries

    def apply(self, entry: c.Entry, append_term: int) -> Applied:
        applied = apply(self.state, entry, append_term)
        assert list(self.state.invariants()) == []
        self._follow()
        self.events += applied.events
        for answer in applied.answers:
            self.answers[answer.call].append(answer.outcome)
        return applied

    def _follow(self) -> None:
        self.changed = self.state.take_changes()
        for table, key, value in self.changed:
            if value is None:
                self.stored.pop((table, key), None)
            else:
                self.stored[table, key] = value
        assert self.stored == {(table, key): value for table, key, value in self.state.all_records()}

    def restart(self) -> None:
        """Replaces the state with one restored from the stored rows."""
        records, size = whole(self.state), self.state.bytes
        self.state, self.changed = State.restored(iter(records)), []
        assert whole(self.state) == records
        assert self.state.bytes == size

    def begin(self, epoch: int, *, version: int = 1, append_term: int | None = None) -> Applied:
        entry = c.BeginEpoch(epoch=epoch, version=version)
        return self.apply(entry, epoch if append_term is None else append_term)

    def entry(
        self, *commands: c.Command, at: int | None = None, epoch: int | None = None, append_term: int | None = None
    ) -> Applied:
        """Applies one batch of commands. Its timestamp is `at`, or else the current clock."""
        epoch = self.epoch if epoch is None else epoch
        stamp_ms = self.clock_ms if at is None else at
        batch = c.Batch(epoch=epoch, stamp_ms=stamp_ms, commands=commands)
        return self.apply(batch, epoch if append_term is None else append_term)

    def run(self, *commands: c.Command, at: int | None = None) -> Outcome:
        """Applies one batch and returns the answer that its last command got in that entry."""
        answers = self.entry(*commands, at=at).answers
        return next(answer.outcome for answer in answers if answer.call == commands[-1].call)

    # -- shortcuts for tests

    def hold(self, *names: Wanted, mode: c.Mode = EXCLUSIVE, **how: Any) -> int:
        """Acquires a lock and returns its fencing token."""
        outcome = self.run(lock(*names, mode=mode, **how))
        assert isinstance(outcome, Granted), outcome
        return outcome.token

    def wait(self, *names: Wanted, mode: c.Mode = EXCLUSIVE, **how: Any) -> c.Acquire:
        """Queues a request for a lock. It waits forever unless `wait_ms` is given."""
        ask = lock(*names, mode=mode, **{"wait_ms": -1, **how})
        outcome = self.run(ask)
        assert isinstance(outcome, Queued), outcome
        return ask

    def session(self, ttl_ms: int = 10_000, *, caller: str = "ann", owner: str = "") -> int:
        outcome = self.run(open_session(ttl_ms, req=request(free_key(caller=caller)), owner=owner))
        assert isinstance(outcome, Opened), outcome
        return outcome.session

    def last_answer(self, ask: c.Command) -> Outcome | None:
        """Returns the latest answer to this command's call, or None if there is none yet."""
        return self.answers[ask.call][-1] if self.answers[ask.call] else None

    def waits(self, ask: c.Acquire) -> bool:
        return ask.request.key in self.state.waiters

    def slots_of(self, token_or_request: int | c.Acquire) -> tuple[int, ...]:
        """Returns the slot numbers of a hold, or of a request that has been granted."""
        if isinstance(token_or_request, int):
            return self.state.holds[token_or_request].slots[0].held
        outcome = self.last_answer(token_or_request)
        assert isinstance(outcome, Granted), outcome
        return outcome.slots[0].held

    def tokens(self, name: str) -> list[int]:
        return [holder.token for holder in self.holders(name)]

    def holders(self, name: str) -> tuple[Holder, ...]:
        return self.lock_state(name).holders

    def lock_state(self, name: str) -> LockState:
        """Returns the state of a lock, by running a Get in an entry of its own."""
        outcome = self.run(get(name))
        assert isinstance(outcome, LockState)
        return outcome

    @property
    def clock_ms(self) -> int:
        return self.state.scalars.clock_ms

    @property
    def epoch(self) -> int:
        return self.state.scalars.epoch

    def names(self) -> Iterator[str]:
        return self.state.names_after("", "")


def outcomes(applied: Applied) -> list[Any]:
    """Returns the outcomes of an entry in order. They are typed Any, because each test knows what to expect."""
    return [answer.outcome for answer in applied.answers]


def given(answers: tuple[Answer, ...], ask: c.Command) -> list[Outcome]:
    """Returns the outcomes that one entry sent to this command's call."""
    return [answer.outcome for answer in answers if answer.call == ask.call]


def ended(applied: Applied) -> list[int]:
    """Returns the fencing tokens of the holds that expired in this entry, in order."""
    return [event.token for event in applied.events if event.kind is EventKind.EXPIRED]


def grants(applied: Applied) -> list[int]:
    return [event.token for event in applied.events if event.kind is EventKind.GRANTED]


def granted(outcome: Outcome | None) -> bool:
    return isinstance(outcome, Granted)
