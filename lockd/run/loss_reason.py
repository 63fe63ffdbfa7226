"""Finds out from the client and from the cluster's events why `lockd run` lost its lock."""

import queue
import threading
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from lockd.escape import escaped
from lockd.run.descriptions import describe_asker
from lockd.wording import duration

if TYPE_CHECKING:
    from lockd_client import Event, Lock, LockdClient

SEARCH_TIMEOUT_S = 2.0
"""The search for the reason is abandoned after this long."""
_EVENTS_BACK = (100_000, 10_000, 1000, 100)
"""The search starts this many events back. Nodes keep a limited number, so smaller values are tried in turn."""


class Ending(NamedTuple):
    """Describes how a hold ended, as far as the cluster could be asked."""

    text: str
    is_explained: bool = False
    """Whether someone else ended the hold, so that the client has nothing to add."""


def describe_lease(lock: Lock, token: int, *, only_errors: bool = False) -> str:
    """Returns the client's sentences on why a hold is lost or is running out, or an empty string if it is neither."""
    loss = lock._holding.explain_trouble(token)  # noqa: SLF001 - the public client explains only a finished loss
    return escaped(str(replace(loss, advice="", facts="" if only_errors else loss.facts))).removesuffix(".")


def describe_loss(client: LockdClient, names: Sequence[str], token: int, *, may_remain: bool = False) -> Ending:
    """Describes how a hold ended, such as `the lock a was broken by ann@web1:7 5.0s ago: host is down`.

    If the reason cannot be found in time, the description is just `the lock a was lost`. Pass `may_remain` if the
    hold was not released, so that a break may still be waiting for it.
    """
    from lockd_client import LockdError

    what = f"the lock {escaped(names[0])}" if len(names) == 1 else f"the locks {escaped(', '.join(names))}"
    verb, present = ("was", "is") if len(names) == 1 else ("were", "are")
    found: queue.SimpleQueue[Ending] = queue.SimpleQueue()
    unknown = Ending(f"{what} {verb} lost")

    def search() -> Ending:
        if may_remain and (breaker := _find_breaker(client, names[0], token)):
            return Ending(f"{what} {present} being broken by {breaker}", is_explained=True)
        end = _find_end(client, names[0], token)
        return end._replace(text=f"{what} {verb} {end.text}")

    def report() -> None:
        try:
            found.put(search())
        except LockdError:  # The loss is still reported, without a reason.
            found.put(unknown)

    threading.Thread(target=report, daemon=True).start()
    try:
        return found.get(timeout=SEARCH_TIMEOUT_S)
    except queue.Empty:
        return unknown


def _find_breaker(client: LockdClient, name: str, token: int) -> str:
    stops = (holder.stopping for holder in client.holders(name) if holder.token == token)
    return next((describe_asker(stop) for stop in stops if stop), "")


def _find_end(client: LockdClient, name: str, token: int) -> Ending:
    from lockd_client import Compacted, EventKind

    status = client.status()
    for back in _EVENTS_BACK:
        try:
            for event in client.watch(name, max(1, status.revision - back)):
                if event.token == token and event.kind in (EventKind.BROKEN, EventKind.EXPIRED, EventKind.RELEASED):
                    text = _describe_event(event, max(0, status.clock_ms - event.clock_ms) / 1000)
                    return Ending(text, is_explained=event.kind is not EventKind.EXPIRED)
        except Compacted:
            continue
    return Ending("lost")


def _describe_event(event: Event, ago: float) -> str:
    when = f" {duration(ago)} ago" if ago >= 1 else ""
    if event.kind == "EXPIRED":
        return f"lost{when}: it was not renewed in time"
    if event.replaced_by:
        return f"taken over or converted{when} by someone with its token; the new token is {event.replaced_by}"
    who = f" by {escaped(event.by)}" if event.by else ""
    if event.by_identity:
        who += f" (identity {escaped(event.by_identity)})"
    why = f": {escaped(event.reason)}" if event.reason else ""
    return f"broken{who}{when}{why}" if event.kind == "BROKEN" else f"released{when} by someone with its token"
