"""Reads the contention report of a period: which locks were waited for, and who was in the way."""

from dataclasses import dataclass

from lockd_client._arguments import build, unix_milliseconds
from lockd_client._rpc import methods, translate
from lockd_client._rpc.calls import Call
from lockd_client.proto import lockd_pb2
from lockd_client.values import EventKind, Mode


@dataclass(frozen=True, slots=True, kw_only=True)
class Span:
    """One hold or one wait in a report. Its times are not clipped to the report's period.

    Attributes:
        name: The name of the lock. For a set, this is the lock that was waited for longest.
        mode: Whether it was exclusive or shared.
        tree: Whether `name` is the prefix of a tree lock.
        other_names: The number of other locks in the same set.
        token: The fencing token, or 0 for a wait.
        owner: The label of the holder or waiter.
        identity: The authenticated caller, if any.
        reason: The reason that the caller gave.
        began: When it began, in Unix time.
        ended: When it ended, in Unix time, or None if it is still in progress.
        lasted: How many seconds it lasted, or has lasted so far.
        end: How it ended, or None if it is still in progress.
        why: Why it ended.
        by: Who broke the hold.
        outage: The part of `lasted` during which the cluster had no leader.
        refused: The number of attempts that the hold turned away in the period.
    """

    name: str
    mode: Mode
    tree: bool
    other_names: int
    token: int
    owner: str
    identity: str
    reason: str
    began: float
    ended: float | None
    lasted: float
    end: EventKind | None
    why: str
    by: str
    outage: float = 0.0
    refused: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Contention:
    """The waits for one lock, or for all locks that match a pattern.

    Attributes:
        name: The name of the lock, or a pattern in which `*` stands for one part of a name between slashes.
        tree: Whether `name` is the prefix of a tree lock.
        names: The number of matching locks that were waited for.
        waited: The total number of seconds waited.
        waits: The number of waits.
        longest_wait: The longest of those waits, in seconds.
        timeouts: The number of waits that timed out.
    """

    name: str
    tree: bool
    names: int
    waited: float
    waits: int
    longest_wait: float
    timeouts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockingOwner:
    """An owner whose holds made others wait.

    Attributes:
        owner: The owner's label.
        caused_wait: The seconds of waiting that are attributed to this owner, summed over all waiters.
        holds: The number of this owner's holds that made others wait.
        worst: The hold that caused the most waiting.
        worst_caused_wait: The seconds of waiting that are attributed to that hold.
    """

    owner: str
    caused_wait: float
    holds: int
    worst: Span
    worst_caused_wait: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusals:
    """The attempts on one lock that did not wait, and were turned away by the holds of one owner.

    Attributes:
        name: The name of the lock that was requested.
        tree: Whether `name` is the prefix of a tree lock.
        attempts: The number of attempts.
        first: The Unix time of the first attempt.
        last: The Unix time of the last attempt.
        first_owner: The owner label of the first attempt.
        holder: The hold that turned most of them away, or None if no holder is known.
        holds: The number of that owner's holds that were in the way.
    """

    name: str
    tree: bool
    attempts: int
    first: float
    last: float
    first_owner: str
    holder: Span | None
    holds: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Outage:
    """A time during which the cluster had no leader. Its times are not clipped to the report's period.

    Attributes:
        since: When it began, in Unix time.
        until: When it ended, in Unix time, or None if the responding node still has no leader.
        is_certain: False if the cluster may have been available. It is then not added to holds and waits.
    """

    since: float
    until: float | None
    is_certain: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryGap:
    """A part of a report's period of which something is not known.

    Attributes:
        since: The start of the gap, in Unix time.
        until: The end of the gap, in Unix time.
        reason: One of `expired`, `missing`, `dropped`, `no_contact`, `refusals` and `routine`, or `unspecified` for a
            reason that this client does not know. With `refusals` or `routine`, waits and blame are still exact.
    """

    since: float
    until: float
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportTotals:
    """The figures for all locks in a report. A set of locks counts once, and times are clipped to the period.

    Attributes:
        holds: The number of holds.
        held: The total number of seconds for which they were held.
        waits: The number of waits, however they ended.
        waited: The total number of seconds for which they waited.
        unattributed: The part of `waited` for which no holder is known.
        timeouts: The number of waits that timed out.
        expiries: The number of holds whose lease expired.
        breaks: The number of holds that were broken.
        contended_names: The number of locks that were waited for.
        blocking_owners: The number of owners that made others wait.
        refused: The number of attempts that were turned away without waiting.
        refusal_groups: The number of rows that `Report.refusals` would have without a limit.
        outages: The number of times that the cluster had no leader.
        outage_wait: The part of `unattributed` during which the cluster had no leader.
    """

    holds: int
    held: float
    waits: int
    waited: float
    unattributed: float
    timeouts: int
    expiries: int
    breaks: int
    contended_names: int
    blocking_owners: int
    refused: int = 0
    refusal_groups: int = 0
    outages: int = 0
    outage_wait: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The result of `LockdClient.report()`.

    Attributes:
        since: The start of the period, in Unix time.
        until: The end of the period, in Unix time.
        totals: The figures for all matching locks together.
        holders: The owners that made others wait, starting with the one that caused the most waiting.
        names: The locks that were waited for, starting with the one that was waited for longest.
        patterns: The same for patterns such as `db/*/load`.
        timeouts: The waits that timed out, longest first.
        expiries: The holds whose lease expired, latest first.
        breaks: The holds that were broken, latest first.
        is_complete: Whether the node has the whole history of the period. If not, the totals are lower bounds.
        complete_since: The Unix time from which the history is complete, or None if nothing is missing.
        kept_since: The Unix time before which the node has no history at all, or None if none was dropped.
        news_age: The seconds since the responding node last heard from a leader.
        refusals: The attempts that were turned away, for each lock and holder, starting with the most.
        outages: The times without a leader, oldest first. At most the 100 longest are listed.
        gaps: The parts of the period of which something is not known, oldest first.
        standby_waits: The number of waits that are left out, because their hosts only stood by while another ran a
            scheduled job.
    """

    since: float
    until: float
    totals: ReportTotals
    holders: tuple[BlockingOwner, ...]
    names: tuple[Contention, ...]
    patterns: tuple[Contention, ...]
    timeouts: tuple[Span, ...]
    expiries: tuple[Span, ...]
    breaks: tuple[Span, ...]
    is_complete: bool
    complete_since: float | None
    kept_since: float | None
    news_age: float
    refusals: tuple[Refusals, ...] = ()
    outages: tuple[Outage, ...] = ()
    gaps: tuple[HistoryGap, ...] = ()
    standby_waits: int = 0


def report(prefix: str, since: float, until: float, limit: int) -> Call[Report]:
    """Returns the call that fetches a report."""
    message = build(
        lockd_pb2.ReportRequest,
        prefix=prefix,
        from_unix_ms=unix_milliseconds(since, "since"),
        until_unix_ms=unix_milliseconds(until, "until"),
        limit=limit,
    )
    return Call(methods.REPORT, message, lambda answer, _: _report(answer))


def _report(answer: lockd_pb2.ReportResponse) -> Report:
    coverage, totals = answer.coverage, answer.totals
    return Report(
        since=coverage.from_unix_ms / 1000,
        until=coverage.until_unix_ms / 1000,
        totals=ReportTotals(
            holds=totals.holds,
            held=totals.held_ms / 1000,
            waits=totals.waits,
            waited=totals.waited_ms / 1000,
            unattributed=totals.unattributed_ms / 1000,
            timeouts=totals.timeouts,
            expiries=totals.expiries,
            breaks=totals.breaks,
            contended_names=totals.contended_names,
            blocking_owners=totals.blocking_owners,
            refused=totals.refused,
            refusal_groups=totals.refusal_groups,
            outages=coverage.total_outages,
            outage_wait=totals.outage_wait_ms / 1000,
        ),
        holders=tuple(map(_blocking_owner, answer.holders)),
        names=tuple(map(_contention, answer.names)),
        patterns=tuple(map(_contention, answer.patterns)),
        timeouts=tuple(map(_span, answer.timeouts)),
        expiries=tuple(map(_span, answer.expiries)),
        breaks=tuple(map(_span, answer.breaks)),
        is_complete=coverage.complete,
        complete_since=coverage.complete_since_unix_ms / 1000 or None,
        kept_since=coverage.kept_since_unix_ms / 1000 or None,
        news_age=coverage.staleness.news_age_ms / 1000,
        refusals=tuple(map(_refusals, answer.refusals)),
        outages=tuple(map(_outage, coverage.outages)),
        gaps=tuple(map(_gap, coverage.gaps)),
        standby_waits=coverage.standby_waits,
    )


def _outage(outage: lockd_pb2.Outage) -> Outage:
    until = None if outage.ongoing else outage.until_unix_ms / 1000
    return Outage(since=outage.from_unix_ms / 1000, until=until, is_certain=outage.certain)


def _gap(gap: lockd_pb2.HistoryGap) -> HistoryGap:
    names = {number: name for name, number in lockd_pb2.GapReason.items()}
    reason = names.get(gap.reason, "GAP_UNSPECIFIED").removeprefix("GAP_").lower()
    return HistoryGap(since=gap.from_unix_ms / 1000, until=gap.until_unix_ms / 1000, reason=reason)


def _refusals(row: lockd_pb2.Refusals) -> Refusals:
    return Refusals(
        name=row.name,
        tree=row.tree,
        attempts=row.attempts,
        first=row.first_unix_ms / 1000,
        last=row.last_unix_ms / 1000,
        first_owner=row.first_owner,
        holder=_span(row.holder) if row.holds else None,
        holds=row.holds,
    )


def _blocking_owner(row: lockd_pb2.BlockingOwner) -> BlockingOwner:
    return BlockingOwner(
        owner=row.owner,
        caused_wait=row.caused_wait_ms / 1000,
        holds=row.holds,
        worst=_span(row.worst),
        worst_caused_wait=row.worst.caused_wait_ms / 1000,
    )


def _contention(row: lockd_pb2.Contention) -> Contention:
    return Contention(
        name=row.name,
        tree=row.tree,
        names=row.names,
        waited=row.waited_ms / 1000,
        waits=row.waits,
        longest_wait=row.longest_wait_ms / 1000,
        timeouts=row.timeouts,
    )


def _span(span: lockd_pb2.Span) -> Span:
    return Span(
        name=span.name,
        mode=Mode.EXCLUSIVE if span.mode == lockd_pb2.EXCLUSIVE else Mode.SHARED,
        tree=span.tree,
        other_names=span.other_names,
        token=span.token,
        owner=span.owner,
        identity=span.identity,
        reason=span.reason,
        began=span.began_unix_ms / 1000,
        ended=span.ended_unix_ms / 1000 if span.end else None,
        lasted=span.duration_ms / 1000,
        end=translate.event_kind(span.end) if span.end else None,
        why=span.why,
        by=span.by,
        outage=span.outage_ms / 1000,
        refused=span.refused,
    )
