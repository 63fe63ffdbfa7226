"""Reads all holders and waiters of a lock, page by page, and notices if a node older than 0.19 has left some out."""

import logging
from collections import Counter
from dataclasses import replace

from lockd_client._arguments import build
from lockd_client._rpc import calls, methods, translate
from lockd_client._rpc.calls import PAGE, Call, Flow
from lockd_client.errors import Unsupported
from lockd_client.proto import lockd_pb2
from lockd_client.values import Holder, LockInfo, Mode, Waiter

UNCUT_BYTES = 512 * 1024
"""A node older than 0.19 cuts a lock's list at a whole page, or at an estimated MiB, which is more than this."""


def holders(name: str) -> Flow[tuple[Holder, ...]]:
    """Returns all holders of a lock. Raises Unsupported if the node cannot list them all."""
    message = build(lockd_pb2.IsLockedRequest, name=name)  # Unlike Get, this does not describe the waiters.
    answer = yield Call(methods.IS_LOCKED, message)
    if not answer.is_locked or len(answer.holders) == answer.holders_count:
        return translate.holders_of(answer.holders, answer.clock_ms)
    lock = yield from whole_lock(name, with_waiters=False)
    if len(lock.holders) < lock.holders_count:
        raise Unsupported(
            f"{name!r} has {lock.holders_count} holders, but a node older than 0.19 lists only {len(lock.holders)}"
        )
    return lock.holders


def whole_lock(name: str, *, with_waiters: bool = True) -> Flow[LockInfo]:
    """Returns a lock with all its holders and waiters. From an old node, its counts show that it is only a page."""
    held, queued, after = list[Holder](), list[Waiter](), ""
    while True:
        message = build(lockd_pb2.GetRequest, name=name, limit=PAGE, after=after)
        answer = yield Call(methods.GET, message)
        lock, after = translate.lock_info(name, answer), answer.next
        if not answer.splits_locks:
            return lock
        held += lock.holders
        queued += lock.waiters
        if not after:
            return replace(
                lock, holders=tuple(held), waiters=tuple(queued), holders_count=len(held), waiters_count=len(queued)
            )
        if not with_waiters and len(lock.holders) in (0, lock.holders_count):
            return replace(lock, holders=tuple(held), waiters=tuple(queued), holders_count=len(held))


def page(prefix: str, after: str, owner: str, mode: Mode | None, *, waiters: bool) -> Flow[translate.Page]:
    """Returns a page of the holders or the waiters under a prefix, and warns if the node may have left some out."""
    call = calls.page(prefix, after, owner=owner, mode=mode, waiters=waiters)
    answer = yield Call(call.method, call.message)
    if not answer.splits_locks:
        _warn_if_cut(answer, "waiters" if waiters else "holders")
    return translate.page_of(answer)


def _warn_if_cut(answer: lockd_pb2.ListResponse, field: str) -> None:
    counts, sizes = Counter[str](), Counter[str]()
    for row in getattr(answer, field):
        counts[row.name] += 1
        sizes[row.name] += row.ByteSize()
    for name, count in counts.items():
        if count >= PAGE or sizes[name] > UNCUT_BYTES:
            text = "%r may have more than the %d %s that are listed. Upgrade the nodes to 0.19 to list them all"
            logging.getLogger("lockd_client").warning(text, name, count, field)
