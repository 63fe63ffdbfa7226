"""Implements Report, Timeline, Blockers and Activity, which summarise a period of this node's history."""

import asyncio
from collections.abc import Callable

from lockd.access.admission import Admission
from lockd.access.validation import bounded, check_at_most, check_name, check_text, invalid
from lockd.history.recorder import History
from lockd.history.view import open_view
from lockd.raft.errors import RaftError
from lockd.server.reports import steps
from lockd.server.reports.activity import activity
from lockd.server.reports.blockers import blockers
from lockd.server.reports.contention import report
from lockd.server.reports.coverage import coverage
from lockd.server.reports.source import Selection, Source
from lockd.server.reports.spans import Claim, Period, Scope
from lockd.server.reports.steps import Steps
from lockd.server.reports.timeline import Layout, timeline
from lockd.server.services.stall import staleness_of
from lockd.serving.caller import Caller
from lockd.serving.limits.slots import SHARE, FairSlots
from lockd_client.proto import lockd_pb2 as pb

CALLS_MAX = SHARE + 1
"""A node admits at most this many of these calls. It computes one at a time, and the others wait for their turn.

With fewer slots, FairSlots would let one caller take them all.
"""

DAY_MS = 24 * 3_600_000
PERIOD_MAX_MS = 31 * DAY_MS
OFFSET_MAX = 10_000

CATCH_UP_S = 2.0
"""A follower that takes longer than this to catch up answers anyway, and declares the latest history unknown."""

PeriodRequest = pb.ReportRequest | pb.TimelineRequest | pb.ActivityRequest


class ReportService:
    """Serves the four calls. Each raises Refused if its request is invalid or not allowed, or exceeds a limit."""

    def __init__(self, admission: Admission, history: History, wall: Callable[[], float]) -> None:
        self._admission, self._history, self._wall = admission, history, wall
        self._slots = FairSlots("reports", CALLS_MAX)
        self._turn = asyncio.Lock()

    async def Report(self, message: pb.ReportRequest, caller: Caller) -> pb.ReportResponse:  # noqa: N802 - gRPC's name
        limit = bounded("limit", message.limit, default=10, most=100)
        scope = self._scope(message.prefix, caller)
        return await self._over_period(message, scope, caller, lambda selection: report(selection, limit))

    async def Timeline(self, message: pb.TimelineRequest, caller: Caller) -> pb.TimelineResponse:  # noqa: N802 - gRPC's name
        layout = self._layout(message)
        if message.name and message.prefix:
            raise invalid("name", "cannot be combined with prefix; give one of them")
        if message.name:
            check_name(message.name, self._admission.limits)
            self._admission.policy.check_read(caller.credential, message.name)
        scope = Scope(name=message.name) if message.name else self._scope(message.prefix, caller)
        return await self._over_period(message, scope, caller, lambda selection: timeline(selection, layout))

    async def Activity(self, message: pb.ActivityRequest, caller: Caller) -> pb.ActivityResponse:  # noqa: N802 - gRPC's name
        buckets = bounded("buckets", message.buckets, default=120, most=500)
        scope = self._scope(message.prefix, caller)
        return await self._over_period(message, scope, caller, lambda selection: activity(selection, buckets))

    async def Blockers(self, message: pb.BlockersRequest, caller: Caller) -> pb.BlockersResponse:  # noqa: N802 - gRPC's name
        limits, limit = self._admission.limits, bounded("limit", message.limit, default=10, most=100)
        check_name(message.name, limits)
        check_text("owner", message.owner, limits.owner_bytes, "owner_bytes")
        visible = self._scope("", caller)
        if not visible.covers(Claim(message.name, pb.EXCLUSIVE, tree=True)):
            self._admission.policy.check_read(caller.credential, message.name)
        return await self._compute(caller, lambda source: blockers(source, message, visible, limit))

    def _layout(self, message: pb.TimelineRequest) -> Layout:
        limits = self._admission.limits
        check_text("name_contains", message.name_contains, limits.name_bytes, "name_bytes")
        check_text("owner_contains", message.owner_contains, limits.owner_bytes, "owner_bytes")
        check_text("owner", message.owner, limits.owner_bytes, "owner_bytes")
        if message.owner and message.without_owner:
            raise invalid("without_owner", "cannot be combined with owner; give one of them")
        if message.group_by not in (pb.BY_LOCK, pb.BY_OWNER):
            raise invalid("group_by", f"is {message.group_by}; it must be BY_LOCK or BY_OWNER")
        check_at_most("offset", message.offset, OFFSET_MAX)
        return Layout(
            by_owner=message.group_by == pb.BY_OWNER,
            name_contains=message.name_contains.casefold(),
            owner_contains=message.owner_contains.casefold(),
            owner="" if message.without_owner else message.owner or None,
            offset=message.offset,
            limit=bounded("limit", message.limit, default=50, most=200),
            columns=bounded("columns", message.columns, default=1_000, most=4_000),
        )

    def _scope(self, prefix: str, caller: Caller) -> Scope:
        """Returns the locks with this prefix that the caller may see. Raises Refused if there can be none."""
        policy = self._admission.policy
        check_text("prefix", prefix, self._admission.limits.name_bytes, "name_bytes")
        grant = policy.grant(caller.credential)
        own = {each for each in grant.prefixes if each.startswith(prefix)} if grant and not grant.covers(prefix) else ()
        if not own:
            policy.check_read(caller.credential, prefix)
            return Scope((prefix,))
        nested = {each for each in own for other in own if each != other and each.startswith(other)}
        return Scope(tuple(sorted(set(own) - nested)))

    async def _over_period[
        Response: (pb.ReportResponse, pb.TimelineResponse, pb.BlockersResponse, pb.ActivityResponse)
    ](
        self,
        message: PeriodRequest,
        scope: Scope,
        caller: Caller,
        compute: Callable[[Selection], Steps[Response]],
    ) -> Response:
        """Computes a response from the spans in this scope and in the request's period."""
        _check_period(message)

        def over_period(source: Source) -> Steps[Response]:
            unix_period = _period(message, source.now_unix_ms)
            selection = Selection(source, scope, Period(*map(source.clock_ms, unix_period)), unix_period)
            yield from selection.load()
            response = yield from compute(selection)
            response.coverage.CopyFrom(coverage(selection))
            yield from selection.clear()
            return response

        return await self._compute(caller, over_period)

    async def _compute[Response: (pb.ReportResponse, pb.TimelineResponse, pb.BlockersResponse, pb.ActivityResponse)](
        self, caller: Caller, compute: Callable[[Source], Steps[Response]]
    ) -> Response:
        """Waits for the call's turn, and then runs its computation on the history as it is at that time."""
        replica, history = self._admission.replica, self._history
        with self._slots.slot(caller.key):
            is_current = await self._catch_up()
            async with self._turn:
                with await open_view(history) as view:
                    staleness = staleness_of(replica)
                    source = Source(
                        view,
                        replica.state,
                        int(1000 * self._wall()),
                        is_current=is_current,
                        has_leader=bool(replica.leader),
                    )
                    await steps.run(source.open(), history.offload)
                    response = await steps.run(compute(source), history.offload)
        self._admission.policy.check_valid(caller.credential)  # The access token may have been revoked meanwhile.
        response.coverage.staleness.CopyFrom(staleness)
        return response

    async def _catch_up(self) -> bool:
        """Waits briefly for this node to apply all that has been committed, and returns whether it has."""
        replica = self._admission.replica
        if replica.is_leader or not replica.reaches_leader:
            return replica.reaches_leader
        try:
            await replica.calls.pass_barrier(CATCH_UP_S)
        except RaftError:
            return False
        return True


def _check_period(message: PeriodRequest) -> None:
    """Raises Refused if the fields that describe the period contradict each other or exceed their limit."""
    if message.from_unix_ms and message.duration_ms:
        raise invalid("duration_ms", "cannot be combined with from_unix_ms; give one of them")
    if message.duration_ms > PERIOD_MAX_MS:
        raise invalid("duration_ms", f"is {message.duration_ms}; the limit is {PERIOD_MAX_MS} (31 days)")
    if 0 < message.until_unix_ms <= message.from_unix_ms:
        problem = f"is {message.from_unix_ms}; it must be earlier than the end of the period, {message.until_unix_ms}"
        raise invalid("from_unix_ms", problem)


def _period(message: PeriodRequest, now_unix_ms: int) -> tuple[int, int]:
    """Returns the start and the end of the request's period. Raises Refused if it starts in the future."""
    until_unix_ms = min(message.until_unix_ms or now_unix_ms, now_unix_ms)
    if message.from_unix_ms >= until_unix_ms:
        raise invalid("from_unix_ms", f"is {message.from_unix_ms}; it must be in the past, and it is now {now_unix_ms}")
    return message.from_unix_ms or max(0, until_unix_ms - (message.duration_ms or DAY_MS)), until_unix_ms
