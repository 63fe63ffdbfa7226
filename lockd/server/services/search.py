"""Implements Search, which sorts and groups the current locks for the console.

It reads this node's applied state without going through the log. Every step works in chunks, so that other calls run in
between even if 100,000 locks are held.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from heapq import nlargest, nsmallest
from itertools import islice

from msgspec import Struct

from lockd.access import validation
from lockd.access.admission import Admission
from lockd.machine.commands import Want
from lockd.machine.queries import awaited_locks, has_lapsed, holders, slots_held
from lockd.machine.state import State
from lockd.machine.tables import Hold, Waiter
from lockd.machine.transaction import holder
from lockd.machine.wants import TREE_MODES
from lockd.owners import owner_matches
from lockd.server.services import paging, translate
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.limits.slots import FairSlots
from lockd_client.proto import lockd_pb2 as pb

ROWS_PER_CHUNK = 2_000

SEARCHES_MAX = 32
"""A node admits at most this many searches. It runs one at a time, because each builds a row for every lock."""

SortKey = tuple[int | str, str]

_NEXT_PART = re.compile(r"[^/:]*[/:]+")
_NEVER_MS = 2**63


class _Row(Struct, gc=False):
    """Accumulates the figures of one lock or one group."""

    name: str
    locks: int = 1
    holders: int = 0
    waiters: int = 0
    matches: bool = False
    hold: Hold | None = None
    want: Want | None = None
    """The lock of `hold` that this row stands for, since a hold may have several."""
    awaited_since_ms: int = _NEVER_MS


_ORDERS: Mapping[int, Callable[[_Row], SortKey]] = {
    pb.ORDER_NAME: lambda row: ("", row.name),
    pb.ORDER_OWNER: lambda row: (row.hold.owner if row.hold else "", row.name),
    pb.ORDER_AGE: lambda row: (row.hold.acquired_ms if row.hold else _NEVER_MS, row.name),
    pb.ORDER_WAITERS: lambda row: (-row.waiters, row.name),
}
_MODES: Mapping[int, tuple[int, ...]] = {
    pb.ANY_MODE: (pb.EXCLUSIVE, pb.SHARED),
    pb.ONLY_EXCLUSIVE: (pb.EXCLUSIVE,),
    pb.ONLY_SHARED: (pb.SHARED,),
}


class SearchService:
    """Serves Search. It raises Refused if the request is invalid, or if too many searches are waiting."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self._slots = FairSlots("searches", SEARCHES_MAX)
        self._turn = asyncio.Lock()

    async def Search(self, message: pb.SearchRequest, caller: Caller) -> pb.SearchResponse:  # noqa: N802 - gRPC's name
        """Returns a page of the matching locks that the caller may see."""
        with self._slots.slot(caller.key):
            async with self._turn:
                return await self._search(message, caller)

    async def _search(self, message: pb.SearchRequest, caller: Caller) -> pb.SearchResponse:
        """Runs a search. The caller is authorized only now, because its token may have been revoked while it waited."""
        admission, limit = self._admission, paging.page_size(message.limit)
        state = admission.replica.state
        admission.policy.check_valid(caller.credential)
        validation.check_text("prefix", message.prefix, admission.limits.name_bytes, "name_bytes")
        validation.check_text("owner", message.owner, admission.limits.owner_bytes, "owner_bytes")
        for field, value, known in (("order", message.order, _ORDERS), ("mode", message.mode, _MODES)):
            if value not in known:
                raise Refused(Reason.INVALID_ARGUMENT, f"{field} is {value}; it must be 0 to {len(known) - 1}")
        key = _ORDERS[message.order]
        after = _cursor(message.after, key)
        grant, may_see = admission.policy.grant(caller.credential), admission.policy.name_filter(caller.credential)
        locks = await _matching_locks(state, message, _visible_parts(message.prefix, grant.prefixes if grant else ()))
        rows = await _grouped(locks, len(message.prefix)) if message.group else locks
        page: list[_Row] = []
        async for chunk in _chunks(rows):
            if after:
                chunk = [row for row in chunk if (key(row) < after if message.reverse else key(row) > after)]
            page = (nlargest if message.reverse else nsmallest)(limit + 1, page + chunk, key=key)
        return pb.SearchResponse(
            rows=[_message(state, row, may_see) for row in page[:limit]],
            next=json.dumps(key(page[limit - 1])) if len(page) > limit else "",
            total_rows=len(rows),
            total_locks=len(locks),
            clock_ms=admission.clock_ms,
        )


def _cursor(after: str, key: Callable[[_Row], SortKey]) -> SortKey | None:
    """Decodes the sort key of the previous page's last row. Raises Refused if it does not fit this order."""
    if not after:
        return None
    try:
        value, name = json.loads(after)
    except ValueError, TypeError, RecursionError:
        value = name = None
    if type(value) is not type(key(_Row(""))[0]) or not isinstance(name, str):
        raise Refused(Reason.INVALID_ARGUMENT, "after must be the `next` value of a search with the same order")
    return value, name


async def _chunks[T](rows: Iterable[T]) -> AsyncIterator[list[T]]:
    """Yields the rows in chunks, and lets other calls run in between. Pass a copy of anything that they may change."""
    left = iter(rows)
    while chunk := list(islice(left, ROWS_PER_CHUNK)):
        yield chunk
        if len(chunk) == ROWS_PER_CHUNK:
            await asyncio.sleep(0)


def _visible_parts(prefix: str, allowed: tuple[str, ...]) -> tuple[str, ...]:
    """Narrows a prefix to the parts of it that a caller with these prefixes may see."""
    if not allowed or prefix.startswith(allowed):
        return (prefix,)
    return tuple(each for each in allowed if each.startswith(prefix))


async def _matching_locks(state: State, message: pb.SearchRequest, prefixes: tuple[str, ...]) -> list[_Row]:
    """Returns a row for each lock within or tree above these prefixes, if a holder or waiter passes the filters."""
    owner, session, modes = message.owner, message.session_id, _MODES[message.mode]
    rows: dict[str, _Row] = {}
    holds = await _awaited_holds(state) if message.only_awaited else state.holds.values()
    needs_each_waiter = bool(owner or session)
    requests: list[Hold | Waiter] = [*holds, *(state.waiters.values() if needs_each_waiter else ())]
    async for chunk in _chunks((request, want) for request in requests for want in request.wants):
        for request, want in chunk:
            name, mode = want
            if isinstance(request, Hold) and request.token in state.holds and has_lapsed(state, request):
                continue
            if not (name.startswith(prefixes) or (mode in TREE_MODES and _is_above(name, prefixes))):
                continue
            row = rows.get(name) or rows.setdefault(name, _Row(name))
            is_wanted = session in (0, request.session) and owner_matches(request.owner, owner)
            matches = is_wanted and translate.mode_number(mode) in modes
            if isinstance(request, Hold):
                row.holders += 1
                if row.hold is None or (matches, row.hold.token) > (row.matches, request.token):
                    row.hold, row.want = request, want
            else:
                row.waiters += 1
                row.awaited_since_ms = min(row.awaited_since_ms, request.since_ms)
            row.matches |= matches
    if not needs_each_waiter:
        await _add_queues(state, rows, prefixes, modes)
    found: list[_Row] = []
    async for part in _chunks(rows.values()):
        found += (row for row in part if row.matches and (row.waiters or not message.only_awaited))
    return found


async def _add_queues(state: State, rows: dict[str, _Row], prefixes: tuple[str, ...], modes: tuple[int, ...]) -> None:
    """Adds the figures of each queue to its lock's row, without visiting the waiters."""
    async for chunk in _chunks(awaited_locks(state)):
        for lock in chunk:
            name = lock.name
            if lock.queue and (name.startswith(prefixes) or (lock is state.tree(name) and _is_above(name, prefixes))):
                row = rows.get(name) or rows.setdefault(name, _Row(name))
                row.waiters += len(lock.queue)
                row.awaited_since_ms = min(row.awaited_since_ms, state.waiters[next(iter(lock.queue))].since_ms)
                row.matches |= any(translate.mode_number(mode) in modes for mode in lock.queues)


async def _awaited_holds(state: State) -> list[Hold]:
    """Returns the holds of the locks that have waiters, without visiting the others, which are usually far more."""
    holds: dict[int, Hold] = {}
    async for chunk in _chunks(awaited_locks(state)):
        for name in {lock.name for lock in chunk}:
            holds |= {
                token: state.holds[token] for lock in (state.lock(name), state.tree(name)) for token in lock.holders
            }
    return list(holds.values())


def _is_above(tree: str, prefixes: tuple[str, ...]) -> bool:
    return any(prefix.startswith(tree) for prefix in prefixes)


async def _grouped(locks: list[_Row], start: int) -> list[_Row]:
    """Combines the locks whose names agree up to the first separator from `start` on. A lone lock keeps its row."""
    groups: dict[str, _Row] = {}
    async for chunk in _chunks(locks):
        for row in chunk:
            part = _NEXT_PART.match(row.name, start)
            prefix = row.name[: part.end()] if part else row.name
            group = groups.setdefault(prefix, row)
            if group is not row:
                group.name = prefix
                group.locks += 1
                group.holders += row.holders
                group.waiters += row.waiters
                group.awaited_since_ms = min(group.awaited_since_ms, row.awaited_since_ms)
                if row.hold and (group.hold is None or row.hold.token < group.hold.token):
                    group.hold, group.want = row.hold, row.want
    return list(groups.values())


def _message(state: State, row: _Row, may_see: Callable[[str], bool]) -> pb.SearchRow:
    """Converts a row. A hold that has ended during the search is left out."""
    found = pb.SearchRow(name=row.name, locks=row.locks, holders_count=row.holders, waiters_count=row.waiters)
    if row.waiters:
        found.awaited_since_ms = row.awaited_since_ms
    shown = []
    if row.hold and row.want and row.hold.token in state.holds:
        shown = [holder(state, state.holds[row.hold.token], row.want, row.want.name)]
    if row.locks == 1 and may_see(row.name):  # The prefix of a tree above the caller's prefixes is not theirs to read.
        size = state.sizes.get(row.name)
        found.size, found.slots_held = size.size if size else 0, slots_held(state, row.name)
        shown = shown or list(holders(state, row.name, 1))
    for each in translate.holders(shown):
        found.holder.CopyFrom(each)
        found.holder.metadata.clear()
    return found
