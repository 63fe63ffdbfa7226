"""Request ids: a repeated command acts once, and is answered as it was."""

from .commands import CLIENT, CLIENT_ID, SEQUENCE, Answered, Counted, Key, Request, from_bytes
from .constants import MARK_RANGES_MAX
from .marks import NOTHING, covers, newly, union
from .outcomes import (
    Cancelled,
    CredentialCreated,
    Deadlock,
    Granted,
    HeldByOther,
    Link,
    Lost,
    NotHeld,
    Opened,
    Outcome,
    OverQuota,
    Queued,
    QuotaSet,
    Refusal,
    Released,
    SessionEnded,
    TimedOut,
    UpgradeRefused,
    Used,
    Withdrawn,
)
from .quotas_used import all_used
from .tables import Client, Mark, MarkKey, QuotaKey, Record
from .turn import Turn


def known(turn: Turn, request: Request) -> Refusal | Record | None:
    """Why this request cannot be new, or what it was answered; None for a new one.

    Takes note of what the client says it has the answers of: those records go.
    """
    state, (key, asked, not_after_ms, answered) = turn.state, request
    caller, id = key
    if id[:1] == CLIENT_ID:
        client = caller, id[CLIENT]
        mark = state.marks.get(client)
        if answered is not None and (mark is None or mark is not turn.last_mark or answered != NOTHING):
            mark = _heed(turn, client, mark, answered)
        if mark is not None and covers(mark.answered, from_bytes(id[SEQUENCE])):
            return Refusal.ANSWERED
    record = state.records.get(key)
    if record is None:
        return Refusal.TOO_OLD if turn.now > not_after_ms else None
    if record.asked and record.asked != asked:
        return Refusal.ID_REUSED
    return record


def _heed(turn: Turn, client: Client, before: Mark | None, answered: Answered) -> Mark:
    state = turn.state
    old = before.answered if before else NOTHING
    new = union(old, answered, MARK_RANGES_MAX)
    if before is not None and new is old and before.until_ms >= turn.kept_until_ms:
        return before
    mark = turn.last_mark = Mark(*client, new, turn.kept_until_ms)
    state.put_mark(mark)
    if new != old:
        present = state.sequences_of(client)
        over = newly(old, new, present)
        if state.waiters:
            over = [sequence for sequence in over if present[sequence] not in state.waiters]
        state.drop_sequences(client, over)
    return mark


def is_answered(turn: Turn, key: Key) -> bool:
    """Whether the client has said that it has this sequence's answer."""
    mark = turn.state.marks.get(MarkKey(key.caller, key.client)) if key.client else None
    return mark is not None and covers(mark.answered, key.sequence)


def repeated_once(turn: Turn, known: Refusal | Record) -> Outcome:
    """For commands that never wait."""
    if isinstance(known, Refusal):
        return known
    return Refusal.ID_REUSED if known.outcome == "Queued" else repeated(turn, known)


def repeated(turn: Turn, record: Record) -> Outcome:
    """The recorded answer, with what is left of a lease and who is in the way as they are now."""
    match record.outcome:
        case "Granted":
            return _granted_again(turn, record)
        case "Opened":
            lease = turn.state.leases.get(record.token)
            if lease is None or lease.ending:
                return SessionEnded()
            return Opened(lease.id, turn.state.remaining_ms(lease.id), lease.ttl_ms)
        case "HeldByOther":
            return HeldByOther(turn.conflict(record.names))
        case "TimedOut":
            return TimedOut(turn.conflict(record.names))
        case "NotHeld":
            return NotHeld(turn.conflict(record.names).holders)
        case "Deadlock":
            return Deadlock(record.cycle)
        case "UpgradeRefused":
            return UpgradeRefused(record.token)
        case "Released":
            return Released(record.token, record.count)
        case "CredentialCreated":
            return CredentialCreated(record.token)
        case "OverQuota":
            prefix, identity, counts = record.names
            return OverQuota(Used(prefix, identity, Counted[counts], record.count, record.token))
        case "QuotaSet":
            prefix, identity = record.names
            return QuotaSet(record.count > 0, all_used(turn.state, QuotaKey(prefix, identity)))
        case "SessionEnded":
            return SessionEnded()
        case "Withdrawn":
            return Withdrawn()
        case "Cancelled":
            return Cancelled()
    raise AssertionError(f"a record cannot say {record.outcome}")


def _granted_again(turn: Turn, record: Record) -> Outcome:
    state = turn.state
    hold = state.holds.get(record.token)
    if hold is None or (hold.lease and state.leases[hold.lease].ending):
        return Lost(record.token)
    return Granted(hold.token, state.remaining_ms(hold.lease), count=hold.count)


def keep(
    turn: Turn,
    request: Request,
    outcome: Outcome,
    *,
    token: int = 0,
    count: int = 0,
    names: tuple[str, ...] = (),
    cycle: tuple[Link, ...] = (),
) -> Outcome:
    """Records what the request is answered, for as long as that can matter."""
    kind = type(outcome)
    until_ms = 0 if kind is Granted or kind is Queued else turn.kept_until_ms
    turn.state.put_record(Record(request.key, request.asked, kind.__name__, token, count, names, cycle, until_ms))
    return outcome
