"""Splits long lists into pages of a size that every client accepts. gRPC clients accept 4 MiB by default.

Sizes are estimated from the lengths of the strings, plus an allowance for the rest of each entry.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from lockd.machine import outcomes as o
from lockd.machine.queries import place_after
from lockd.machine.tables import CycleLink, Run
from lockd.serving.errors import Reason, Refused

LIMIT, LIMIT_MAX = 100, 1000
"""These are the default and the largest page size of History, ListAwaited and ListSessions."""

BYTES_MAX = 1024 * 1024
"""One list in a response is truncated to this many bytes, but always keeps its first entry."""

ENTRY_BYTES = 128
"""The estimated size of one entry's numeric fields, tags and lengths."""

PAIR_BYTES = 8
"""The estimated size of one metadata pair, not counting its key and value."""

SLOT_BYTES = 2
"""The size of one slot number."""

_IN_LOCK = re.compile(r"(.*)\x1f(\d{1,18})\.(\d{1,18})\.(\d{1,18})\.(\d{1,18})", re.ASCII)
"""Matches a `next` that points into a lock: its name, a control character that no name contains, and a place."""

T = TypeVar("T")
EntryT = TypeVar("EntryT", o.Holder, o.WaiterInfo)


def page_size(requested: int) -> int:
    """Returns the page size for a request's `limit`. Raises Refused if that is too large."""
    if requested > LIMIT_MAX:
        raise Refused(Reason.INVALID_ARGUMENT, f"limit is {requested}; it must be 1 to {LIMIT_MAX}, or 0 for {LIMIT}")
    return requested or LIMIT


def start(after: str) -> tuple[str, tuple[int, ...]]:
    """Splits the `after` of a request into a lock name and the place within that lock, which may be empty."""
    found = _IN_LOCK.fullmatch(after)
    return (found[1], tuple(map(int, found.groups()[1:]))) if found else (after, ())


def lock_page(
    name: str, holders: Sequence[o.Holder], waiters: Sequence[o.WaiterInfo], resume: tuple[int, ...], has_more: bool
) -> tuple[Sequence[o.Holder], Sequence[o.WaiterInfo], int, str]:
    """Returns the holds and waiters of one lock that fit in a response, their size, and `next` if any are left."""
    held, held_bytes = _fitting(holders, _entry_bytes)
    queued, queued_bytes = _fitting(waiters, _entry_bytes)
    has_more |= len(held) < len(holders) or len(queued) < len(waiters)
    rest = f"{name}\x1f{'.'.join(map(str, place_after(held, queued, resume)))}" if has_more else ""
    return held, queued, held_bytes + queued_bytes, rest


def page(found: o.HoldPage) -> tuple[list[o.Holder], list[o.WaiterInfo], str]:
    """Returns the holds and waiters of a listing that fit, and `next`. Only a lock that fills a page is split."""
    holders, waiters = _by_name(found.holders), _by_name(found.waiters)
    shown: list[o.Holder] = []
    waiting: list[o.WaiterInfo] = []
    size, last = 0, ""
    for name in sorted(holders.keys() | waiters.keys()):
        has_more = found.has_more and name == found.next
        held, queued, added, rest = lock_page(
            name, holders.get(name, ()), waiters.get(name, ()), found.resume, has_more
        )
        size += added
        if last and size > BYTES_MAX:
            return shown, waiting, last
        shown += held
        waiting += queued
        if rest:
            return shown, waiting, rest
        last = name
    return shown, waiting, found.next


def credentials(found: o.Credentials) -> o.Credentials:
    shown, _ = _fitting(found.entries, lambda each: _text_bytes((each.name, each.created_by, *each.prefixes)))
    return found if len(shown) == len(found.entries) else o.Credentials(tuple(shown), next=shown[-1].id)


def registered(found: o.Registered) -> o.Registered:
    entries, _ = _fitting(found.entries, lambda entry: _text_bytes((entry[1],)))
    return found if len(entries) == len(found.entries) else o.Registered(found.kind, tuple(entries), entries[-1][0])


def sizes(found: o.SizePage) -> o.SizePage:
    shown, _ = _fitting(found.sizes, lambda each: _text_bytes((each.name,)))
    return found if len(shown) == len(found.sizes) else o.SizePage(tuple(shown), next=shown[-1].name)


def runs(found: o.RunPage) -> o.RunPage:
    shown, _ = _fitting(found.runs, _run_bytes)
    return found if len(shown) == len(found.runs) else o.RunPage(tuple(shown), has_more=True)


def jobs(found: o.JobPage) -> o.JobPage:
    shown, _ = _fitting(
        found.jobs,
        lambda job: _text_bytes((job.name, job.last.schedule)) + _run_bytes(job.last) + _run_bytes(job.success),
    )
    return found if len(shown) == len(found.jobs) else o.JobPage(tuple(shown), True, found.overdue_ms[: len(shown)])


def of_one_lock(holders: Iterable[o.Holder]) -> Sequence[o.Holder]:
    """Returns as many holds as fit in a response that has no pages, because it only names the first ones."""
    return _fitting(tuple(holders), _entry_bytes)[0]


def cycle(links: Sequence[CycleLink]) -> Sequence[CycleLink]:
    """Returns as many links from the start of a deadlock cycle as fit in a response."""
    return _fitting(links, lambda link: _text_bytes((link.owner, link.agent, link.name)))[0]


def _fitting(entries: Sequence[T], size_of: Callable[[T], int]) -> tuple[Sequence[T], int]:
    """Returns the leading entries that fit in BYTES_MAX, and their total size."""
    total = 0
    for index, entry in enumerate(entries):
        size = size_of(entry)
        if index and total + size > BYTES_MAX:
            return entries[:index], total
        total += size
    return entries, total


def _entry_bytes(entry: o.Holder | o.WaiterInfo) -> int:
    size = _text_bytes((entry.name, entry.owner, entry.agent, entry.reason, entry.identity, entry.tree, entry.run_key))
    if entry.slots:
        size += SLOT_BYTES * len(entry.slots.held)
    if isinstance(entry, o.Holder) and entry.asked:
        size += _text_bytes((entry.asked.reason, entry.asked.by, entry.asked.by_identity))
    if isinstance(entry, o.Holder) and entry.stop:
        size += _text_bytes((entry.stop.reason, entry.stop.by, entry.stop.by_identity))
    return size + sum(_text_bytes(pair, PAIR_BYTES) for pair in entry.metadata)


def _run_bytes(run: Run | None) -> int:
    return _text_bytes((run.name, run.key, run.owner, run.identity, run.schedule)) if run else 0


def _text_bytes(texts: Iterable[str], more: int = ENTRY_BYTES) -> int:
    text = "".join(texts)
    return more + (len(text) if text.isascii() else len(text.encode()))


def _by_name(entries: Iterable[EntryT]) -> dict[str, list[EntryT]]:
    found: dict[str, list[EntryT]] = {}
    for entry in entries:
        found.setdefault(entry.name, []).append(entry)
    return found
