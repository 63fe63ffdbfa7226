"""Finds out why a lock is not free, by following its holders to the locks that they are waiting for."""

from collections import deque

from lockd_client._rpc import calls
from lockd_client._rpc.calls import Flow
from lockd_client.errors import PermissionDenied
from lockd_client.values import Explanation, Holder, LockInfo, Waiter, WaitingHolder

SHOWN_MAX = 100
"""The maximum number of holders, and of waiters, that are fetched for each lock."""
HOLDERS_MAX = 64
"""The maximum number of holders whose own waits are searched for."""
PAGES_MAX = 20
"""The maximum number of pages of waiters that are searched for each holder."""


def explain(name: str) -> Flow[Explanation]:
    lock = yield calls.get(name, SHOWN_MAX)
    todo, seen, chain = deque([lock]), {name}, list[WaitingHolder]()
    asked: set[tuple[int, str]] = set()
    is_whole = True
    while todo:
        for holder in todo.popleft().holders:
            agent = (holder.session_id, holder.agent)
            if not holder.agent or not holder.owner or agent in asked:
                continue
            if len(asked) == HOLDERS_MAX:
                return Explanation(lock=lock, chain=tuple(chain), is_whole=False)
            asked.add(agent)
            waits, all_seen = yield from _waits_of(holder)
            is_whole = is_whole and all_seen
            for waiter in waits:
                behind: LockInfo = yield calls.get(waiter.name, SHOWN_MAX)
                chain.append(WaitingHolder(holder=holder, waits=waiter, lock=behind))
                if waiter.name not in seen:
                    seen.add(waiter.name)
                    todo.append(behind)
    return Explanation(lock=lock, chain=tuple(chain), is_whole=is_whole)


def _waits_of(holder: Holder) -> Flow[tuple[list[Waiter], bool]]:
    """Returns the requests that a holder is waiting on, and whether the search was complete."""
    found, after = list[Waiter](), ""
    for _ in range(PAGES_MAX):
        try:
            page = yield calls.page("", after, owner=holder.owner, mode=None, waiters=True)
        except PermissionDenied:  # the caller is restricted to some prefixes
            return found, False
        found += [
            waiter for waiter in page.waiters if (waiter.session_id, waiter.agent) == (holder.session_id, holder.agent)
        ]
        after = page.next
        if not after:
            return found, True
    return found, False
