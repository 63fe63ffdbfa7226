"""Reads the history of a lock: who held it, when, and why each hold ended."""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import SupportsFloat

from lockd_client._arguments import build, unix_milliseconds, wrong_type
from lockd_client._rpc import methods, runs, translate
from lockd_client._rpc.calls import PAGE, Call, Flow
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2
from lockd_client.runs import FailureCause
from lockd_client.values import Asked, EventKind, Mode


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryEntry:
    """One hold on one lock, a wait that ended without a grant, or an admin's cancellation, pause or resumption.

    Attributes:
        name: The name of the lock.
        mode: Whether the hold was exclusive or shared.
        others: The other locks in the same set, each with its mode.
        token: The fencing token, or 0 for a wait.
        owner: The holder's label.
        identity: The authenticated caller, if any.
        session_id: The session, or 0.
        reason: The reason that the holder gave.
        began: When the lock was granted or the wait began, in Unix time, or None if unknown.
        lasted: How many seconds it lasted, or has lasted so far.
        waited: How many seconds the request waited for the grant.
        end: How it ended, or None if the lock is still held.
        why: Why it ended.
        by: The label of whoever broke the hold, or cancelled, paused or resumed its work.
        by_identity: The authenticated identity of whoever broke the hold.
        by_credential: The access token or certificate that they used.
        revision: The revision of the event that ended it.
        tree: The prefix if this was a tree lock, or an empty string.
        held_slots: The numbers of the slots that were held, if the lock is a semaphore.
        replaces: The fencing token of the hold that this one was converted from or took over, or 0.
        replaced_by: The fencing token of the hold that this one was converted or handed over to, or 0.
        asked: The request to release the lock, if anyone made one.
        refused: How many attempts to acquire a lock without waiting failed because of this hold.
        key: The run key, or an empty string if the request had none.
        attempt: Which attempt at that run this hold was, counting from 1, or 0 for a wait.
        succeeded: Whether the run had succeeded when this hold ended.
        pause: For how many seconds the job was paused, if `end` is `PAUSED`.
        failure: Why the attempt had failed when this hold ended, as in `RunRecord`, or None.
        failure_code: The exit code or the number of the signal, or 0.
    """

    name: str
    mode: Mode
    others: tuple[tuple[str, Mode], ...]
    token: int
    owner: str
    identity: str
    session_id: int
    reason: str
    began: float | None
    lasted: float
    waited: float
    end: EventKind | None
    why: str
    by: str
    by_identity: str
    by_credential: str
    revision: int
    tree: str = ""
    held_slots: tuple[int, ...] = ()
    replaces: int = 0
    replaced_by: int = 0
    asked: Asked | None = None
    refused: int = 0
    key: str = ""
    attempt: int = 0
    succeeded: bool = False
    pause: float = 0.0
    failure: FailureCause | None = None
    failure_code: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """The result of `LockdClient.history()`.

    Attributes:
        entries: Current holds, then past ones, newest first. Entries for several locks are sorted by name.
        is_whole: Whether all matching entries were returned.
        complete_since: The Unix time from which the history is complete, or None if nothing is missing.
        news_age: The seconds since the responding node last heard from a leader.
    """

    entries: tuple[HistoryEntry, ...]
    is_whole: bool
    complete_since: float | None
    news_age: float


def read(name: str, prefix: str, limit: int, since: float, until: float, *, condensed: bool = False) -> Flow[History]:
    """Fetches pages of history until it has `limit` entries or there are no more."""
    if not isinstance(limit, SupportsFloat):
        raise wrong_type("limit", "an int", limit)
    if limit < 1:
        raise InvalidArgument(f"limit must be at least 1, not {limit}")
    if name and prefix:
        raise InvalidArgument("pass either name or prefix, not both")
    entries: tuple[HistoryEntry, ...] = ()
    after = ""
    while True:
        message = build(
            lockd_pb2.HistoryRequest,
            name=name,
            prefix=prefix,
            after=after,
            limit=min(PAGE, limit - len(entries)),
            from_unix_ms=unix_milliseconds(since, "since"),
            until_unix_ms=unix_milliseconds(until, "until"),
            condensed=condensed,
        )
        answer: lockd_pb2.HistoryResponse = yield Call(methods.HISTORY, message)
        entries += tuple(_entries(answer))
        after = answer.next
        if not after or len(entries) >= limit:
            return History(
                entries=entries,
                is_whole=not after,
                complete_since=answer.complete_since_unix_ms / 1000 if answer.complete_since_ms else None,
                news_age=answer.staleness.news_age_ms / 1000,
            )


def _lasted(entry: lockd_pb2.HistoryEntry, clock_ms: int) -> float:
    """Returns the duration of a history entry in seconds.

    The cluster clock does not advance while the cluster is idle, so for a current hold this also consults the local
    clock.
    """
    lasted = max(0, (entry.ended_ms or clock_ms) - entry.began_ms + entry.outage_ms) / 1000
    return (
        lasted if entry.ended_ms or not entry.began_unix_ms else max(lasted, time.time() - entry.began_unix_ms / 1000)
    )


def _entries(answer: lockd_pb2.HistoryResponse) -> Iterable[HistoryEntry]:
    for entry in answer.entries:
        yield HistoryEntry(
            name=entry.name,
            mode=translate.mode_of(entry.mode),
            others=tuple((want.name, translate.mode_of(want.mode)) for want in entry.others),
            token=entry.token,
            owner=entry.owner,
            identity=entry.identity,
            session_id=entry.session_id,
            reason=entry.reason,
            began=entry.began_unix_ms / 1000 if entry.began_unix_ms else None,
            lasted=_lasted(entry, answer.clock_ms),
            waited=entry.waited_ms / 1000,
            end=translate.event_kind(entry.end) if entry.end else None,
            why=entry.why,
            by=entry.by,
            by_identity=entry.by_identity,
            by_credential=entry.by_credential,
            revision=entry.revision,
            tree=entry.tree,
            held_slots=tuple(entry.held_slots),
            replaces=entry.replaces,
            replaced_by=entry.replaced_by,
            asked=translate.asked_in(entry, answer.clock_ms),
            refused=entry.refused,
            key=entry.key,
            attempt=entry.run_attempt,
            succeeded=entry.succeeded,
            pause=entry.pause_ms / 1000,
            failure=runs.CAUSES.get(entry.failure),
            failure_code=entry.failure_code,
        )
