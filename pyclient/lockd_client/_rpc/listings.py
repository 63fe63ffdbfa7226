"""Reads the holders and waiters of one lock or of many, page by page."""

from dataclasses import replace
from functools import cache, partial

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


class Pages:
    """Reads the pages of a listing in order.

    From the second on, the node builds the next page while the client converts one. A caller that stops within the
    first page never pays for another.
    """

    def __init__(self, prefix: str, owner: str, mode: Mode | None, *, waiters: bool) -> None:
        self._call = partial(calls.page, prefix, owner=owner, mode=mode, waiters=waiters)
        self._after = ""
        self._ahead: lockd_pb2.ListResponse | None = None
        self.has_more = True

    def read(self) -> Flow[translate.Page]:
        """Returns the next page. Call it only while `has_more` is set."""
        answer = self._ahead or (yield Call(methods.LIST, self._call(self._after).message))
        convert = cache(partial(translate.page_of, answer))
        if self._after and answer.next:
            self._ahead = yield Call(methods.LIST, self._call(answer.next).message, meanwhile=convert)
        self._after, self.has_more = answer.next, bool(answer.next)
        return convert()


def names() -> Flow[list[str]]:
    """Returns the sorted names of all held locks. During an upgrade from 0.21, any page may have holders instead."""
    pages = yield from all_pages(methods.LIST, lockd_pb2.ListRequest(limit=PAGE, names_only=True))
    found = list[str]()
    for each in pages:
        found += each.names[:] or [holder.name for holder in each.holders]
    return list(dict.fromkeys(found))
