"""Reads all holders and waiters of a lock, page by page."""

from dataclasses import replace

from lockd_client._arguments import build
from lockd_client._rpc import calls, methods, translate
from lockd_client._rpc.calls import PAGE, Call, Flow, all_pages
from lockd_client.proto import lockd_pb2
from lockd_client.values import Holder, LockInfo, Mode, Waiter


def holders(name: str) -> Flow[tuple[Holder, ...]]:
    """Returns all holders of a lock."""
    message = build(lockd_pb2.IsLockedRequest, name=name)  # Unlike Get, this does not describe the waiters.
    answer = yield Call(methods.IS_LOCKED, message)
    if not answer.is_locked or len(answer.holders) == answer.holders_count:
        return translate.holders_of(answer.holders, answer.clock_ms)
    lock = yield from whole_lock(name, with_waiters=False)
    return lock.holders


def whole_lock(name: str, *, with_waiters: bool = True) -> Flow[LockInfo]:
    """Returns a lock with all its holders and waiters."""
    held, queued, after = list[Holder](), list[Waiter](), ""
    while True:
        message = build(lockd_pb2.GetRequest, name=name, limit=PAGE, after=after)
        answer = yield Call(methods.GET, message)
        lock, after = translate.lock_info(name, answer), answer.next
        held += lock.holders
        queued += lock.waiters
        if not after:
            return replace(
                lock, holders=tuple(held), waiters=tuple(queued), holders_count=len(held), waiters_count=len(queued)
            )
        if not with_waiters and len(lock.holders) in (0, lock.holders_count):
            return replace(lock, holders=tuple(held), waiters=tuple(queued), holders_count=len(held))


def page(prefix: str, after: str, owner: str, mode: Mode | None, *, waiters: bool) -> Flow[translate.Page]:
    """Returns a page of the holders or the waiters under a prefix."""
    call = calls.page(prefix, after, owner=owner, mode=mode, waiters=waiters)
    answer = yield Call(call.method, call.message)
    return translate.page_of(answer)


def names() -> Flow[list[str]]:
    """Returns the sorted names of all held locks. During an upgrade from 0.21, any page may have holders instead."""
    pages = yield from all_pages(methods.LIST, lockd_pb2.ListRequest(limit=PAGE, names_only=True))
    found = list[str]()
    for each in pages:
        found += each.names[:] or [holder.name for holder in each.holders]
    return list(dict.fromkeys(found))
