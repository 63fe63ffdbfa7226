"""Deduplicates requests by ID, so that a retried command takes effect once and gets its original answer.

The state keeps a record of each request's outcome. Clients acknowledge the answers that they have received. Their
acknowledgements are collected in a mark, which replaces the records that it covers.
"""

from collections.abc import Collection
from typing import cast

from lockd.machine.commands import (
    CLIENT,
    CLIENT_ID,
    NONE_ANSWERED,
    SEQUENCE,
    Answered,
    Key,
    QuotaResource,
    Request,
)
from lockd.machine.constants import MARK_RANGES_MAX
from lockd.machine.outcomes import (
    RECORDED,
    AttemptsExhausted,
    Deadlock,
    Done,
    Granted,
    HeldByOther,
    Lost,
    NotHeld,
    Opened,
    Outcome,
    OverQuota,
    Queued,
    QuotaSet,
    QuotaUsage,
    Refusal,
    Refused,
    Released,
    RunForgotten,
    RunsForgotten,
    SessionEnded,
    TimedOut,
    TooFewSlots,
    Unconfirmed,
    recorded_numbers,
)
from lockd.machine.refusals import blockers
from lockd.machine.tables import Client, CycleLink, Mark, MarkKey, QuotaKey, Record, Waiter
from lockd.machine.transaction import Transaction, granted, split_names


def look_up(txn: Transaction, request: Request) -> Refusal | Record | None:
    """Returns the record of an earlier attempt at the request, a refusal if its ID is unusable, or None if it is new.

    It also applies the acknowledgements that the request carries, which deletes the records that they cover.
    """
    state, (key, asked, not_after_ms, answered) = txn.state, request
    caller, id = key
    if id[:1] == CLIENT_ID:
        client = caller, id[CLIENT]
        mark = state.marks.get(client)
        if answered is not None and (mark is None or mark is not txn.last_mark or answered != NONE_ANSWERED):
            mark = _update_mark(txn, client, mark, answered)
        if mark is not None:
            sequence = int.from_bytes(id[SEQUENCE])
            if sequence < mark.answered.below or (mark.answered.ranges and covers(mark.answered, sequence)):
                return Refusal.ANSWERED
    record = state.records.get(key)
    if record is None:
        return Refusal.TOO_OLD if txn.now > not_after_ms else None
    if record.asked and record.asked != asked:
        return Refusal.ID_REUSED
    return record


def _update_mark(txn: Transaction, client: Client, before: Mark | None, answered: Answered) -> Mark:
    """Merges a client's acknowledgements into its mark, and deletes the records that are no longer needed."""
    state = txn.state
    old = before.answered if before else NONE_ANSWERED
    new = union(old, answered, MARK_RANGES_MAX)
    if before is not None and new is old and before.until_ms >= txn.record_expiry_ms:
        return before
    mark = txn.last_mark = Mark(*client, new, txn.record_expiry_ms)
    state.put_mark(mark)
    if new != old:
        present = state.sequences_of(client)
        covered = newly_covered(old, new, present)
        if state.waiters:
            covered = [sequence for sequence in covered if present[sequence] not in state.waiters]
        state.drop_sequences(client, covered)
    return mark


def is_answered(txn: Transaction, key: Key) -> bool:
    """Returns whether the client has acknowledged the answer to the request with this key."""
    mark = txn.state.marks.get(MarkKey(key.caller, key.client)) if key.client else None
    return mark is not None and covers(mark.answered, key.sequence)


def replay_final(txn: Transaction, previous: Refusal | Record) -> Outcome:
    """Returns the answer to a retry of a command that never waits, given the result of look_up()."""
    if isinstance(previous, Refusal):
        return previous
    return Refusal.ID_REUSED if previous.outcome == "Queued" else replay(txn, previous)


def replay(txn: Transaction, record: Record) -> Outcome:
    """Rebuilds the outcome of a request from its record. Remaining lease times and conflicts are those of now."""
    row = RECORDED[record.outcome]
    named = {name: number for name, number in ((row.token, record.token), (row.count, record.count)) if name}
    match record.outcome:
        case "Granted":
            return _replay_grant(txn, record)
        case "Opened":
            lease = txn.state.leases.get(named["session"])
            if lease is None or txn.state.has_lapsed(lease.id):
                return SessionEnded()
            return Opened(lease.id, txn.state.remaining_ms(lease.id), lease.ttl_ms)
        case "HeldByOther":
            return HeldByOther(txn.conflict(record.names, record.trees, own=record.own_token))
        case "TimedOut":
            return TimedOut(txn.conflict(record.names, record.trees))
        case "NotHeld":
            return NotHeld(txn.conflict(record.names).holders)
        case "Deadlock":
            return Deadlock(record.cycle)
        case "Unconfirmed":
            return Unconfirmed(record.token, max(0, record.lease_until_ms - txn.now) if record.lease_until_ms else -1)
        case "RunForgotten":
            return RunForgotten(record.run, bool(named["forgotten"]))
        case "OverQuota":
            prefix, identity, counts = record.names
            return OverQuota(QuotaUsage(prefix, identity, QuotaResource[counts], **named))
        case "QuotaSet":
            prefix, identity = record.names
            return QuotaSet(bool(named["was_there"]), txn.state.quota_usage(QuotaKey(prefix, identity)))
        case "TooFewSlots":
            return TooFewSlots(record.names[0], **named)
        case "Released" | "Done" | "AttemptsExhausted" | "RunsForgotten":
            return cast(Outcome, row.kind(run=record.run, **named))
    return cast(Outcome, row.kind(**named))


def _replay_grant(txn: Transaction, record: Record) -> Outcome:
    state = txn.state
    hold = state.holds.get(record.token)
    if hold is None or state.has_lapsed(hold.lease):
        return Lost(record.token)
    return granted(state, hold)


def record_grant(txn: Transaction, request: Request, outcome: Granted, *, is_replacement: bool = False) -> Outcome:
    """Records and returns a grant. Its record lasts as long as the hold."""
    txn.state.put_record(Record(request.key, request.asked, "Granted", outcome.token, 1 if is_replacement else 0))
    return outcome


def record_wait(txn: Transaction, request: Request, outcome: Queued) -> Outcome:
    """Records and returns the start of a wait. Its record lasts as long as the waiter."""
    txn.state.put_record(Record(request.key, request.asked, "Queued"))
    return outcome


def record_release(txn: Transaction, request: Request, outcome: Released) -> Outcome:
    """Records and returns a release. This is record_outcome() for the most frequent case, without its look-ups."""
    key, asked, until_ms = request.key, request.asked, txn.record_expiry_ms
    txn.state.put_record(
        Record(key, asked, "Released", outcome.token, outcome.count, (), (), until_ms, (), outcome.run)
    )
    return outcome


def record_outcome(
    txn: Transaction,
    request: Request,
    outcome: Outcome,
    *,
    names: tuple[str, ...] = (),
    cycle: tuple[CycleLink, ...] = (),
) -> Outcome:
    """Records the final outcome of a request for RECORD_KEEP_MS, so that retries can be answered, and returns it."""
    kind, (token, count) = type(outcome).__name__, recorded_numbers(outcome)
    txn.state.put_record(Record(request.key, request.asked, kind, token, count, names, cycle, txn.record_expiry_ms))
    return outcome


def record_run_outcome(
    txn: Transaction, request: Request, outcome: Done | AttemptsExhausted | RunForgotten | RunsForgotten
) -> Outcome:
    """Records and returns an outcome with its run record, which may be gone by the time a retry arrives."""
    token, count = recorded_numbers(outcome)
    txn.expire_record(Record(request.key, request.asked, type(outcome).__name__, token, count, run=outcome.run))
    return outcome


def record_conflict(txn: Transaction, request: Request, blocked: Waiter, *, own: int = 0) -> Outcome:
    """Refuses a request that may not wait, and reports what blocks its wants, other than the hold `own`."""
    txn.refused.append(Refused(blocked, blockers(txn.state, blocked, own)))
    names, trees = split_names(blocked.wants)
    refusal = HeldByOther(txn.conflict(names, trees, own=own))
    key, asked = request.key, request.asked
    txn.state.put_record(Record(key, asked, "HeldByOther", own, 0, names, (), txn.record_expiry_ms, trees))
    return refusal


# -- sets of acknowledged sequence numbers


def covers(answered: Answered, sequence: int) -> bool:
    below, ranges = answered
    if sequence < below or not ranges or sequence > ranges[-1][1]:
        return sequence < below
    return any(first <= sequence <= last for first, last in ranges)


def union(one: Answered, other: Answered, ranges_max: int) -> Answered:
    """Returns the sequence numbers that either set covers.

    If that needs more than `ranges_max` ranges, those of `other` are left out. The client will send them again.
    """
    if other == one:
        return one
    if other.below > one.below and not one.ranges and not other.ranges:
        return other
    below = max(one.below, other.below)
    merged = _merged(below, sorted((*one.ranges, *other.ranges)))
    if len(merged.ranges) > ranges_max:
        merged = _merged(below, list(one.ranges))
    return merged


def newly_covered(old: Answered, new: Answered, present: Collection[int]) -> list[int]:
    """Returns the sequence numbers in `present` that `new` covers and `old` does not."""
    if not old.ranges and not new.ranges and new.below - old.below <= len(present):
        return list(filter(present.__contains__, range(old.below, new.below)))
    previous = set(old.ranges)
    spans = [(old.below, new.below - 1), *(span for span in new.ranges if span not in previous)]
    if sum([last - first + 1 for first, last in spans]) > len(present):
        return [sequence for sequence in present if covers(new, sequence) and not covers(old, sequence)]
    return [
        sequence
        for first, last in spans
        for sequence in range(first, last + 1)
        if sequence in present and not covers(old, sequence)
    ]


def _merged(below: int, ranges: list[tuple[int, int]]) -> Answered:
    kept: list[tuple[int, int]] = []
    for first, last in ranges:
        if first <= below:
            below = max(below, last + 1)
        elif kept and first <= kept[-1][1] + 1:
            kept[-1] = (kept[-1][0], max(kept[-1][1], last))
        else:
            kept.append((first, last))
    return Answered(below, tuple(kept))
