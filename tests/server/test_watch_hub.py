"""Tests which events the watch hub delivers, and when it ends a watch because events are missing."""

import asyncio

import pytest

from lockd.machine.commands import Mode, Want
from lockd.machine.outcomes import Event, EventKind
from lockd.server.services.watch_hub import Watcher, WatchHub
from lockd.serving.errors import Reason, Refused


def event(revision: int, *names: str) -> Event:
    wants = tuple(Want(name, Mode.EXCLUSIVE) for name in names)
    return Event(revision=revision, kind=EventKind.GRANTED, wants=wants, clock_ms=0)


def fed(*names: str, kept_max: int = 100) -> WatchHub:
    """Returns a hub that has published one grant for each of the names."""
    feed = WatchHub(0, kept_max)
    for name in names:
        publish(feed, name)
    return feed


def publish(feed: WatchHub, *names: str) -> None:
    feed.publish((event(feed.revision + 1, *names),), feed.revision + 1)


def revisions(watcher: Watcher) -> list[int]:
    events, _ = watcher.take()
    return [event.revision for event in events]


def test_watcher_receives_only_events_under_its_prefix():
    feed = fed()
    all, jobs, disks = feed.watch("", 0), feed.watch("jobs/", 0), feed.watch("disks", 0)
    publish(feed, "jobs/a")
    publish(feed, "jobs")
    publish(feed, "disks/1", "jobs/a")
    publish(feed, "jobs/a", "jobs/b")
    assert revisions(all) == [1, 2, 3, 4]
    assert revisions(jobs) == [1, 3, 4], "a set of names once, by any of them"
    assert revisions(disks) == [3]


def test_watcher_can_start_at_a_past_or_future_revision():
    feed = fed("a", "b", "a")
    past, now, future = feed.watch("a", 1), feed.watch("a", 0), feed.watch("a", 5)
    for _ in range(3):
        publish(feed, "a")
    assert revisions(past) == [1, 3, 4, 5, 6]
    assert revisions(now) == [4, 5, 6]
    assert revisions(future) == [5, 6]
    assert [revisions(feed.watch("a", first)) for first in (6, 7, 2**64 - 1)] == [[6], [], []]


def test_watch_from_a_compacted_revision_is_refused():
    feed = fed(*"abcdef", kept_max=3)
    assert revisions(feed.watch("", 4)) == [4, 5, 6]
    with pytest.raises(Refused, match="revision 3 has been compacted: the oldest revision on this node is 4") as raised:
        feed.watch("", 3)
    assert raised.value.reason is Reason.COMPACTED


def test_watch_from_a_revision_before_the_node_restarted_is_refused():
    feed = WatchHub(7, 100)
    assert feed.first == 8
    with pytest.raises(Refused):
        feed.watch("", 7)
    assert feed.watch("", 8).take() == ([], 7)


def test_watcher_that_falls_behind_ends_with_compacted():
    feed = fed(kept_max=3)
    slow = feed.watch("", 0)
    for name in "abcd":
        publish(feed, name)
    with pytest.raises(Refused, match="fell more than 3 events behind") as raised:
        asyncio.run(slow.next())
    assert raised.value.reason is Reason.COMPACTED


@pytest.mark.parametrize("events", [(), (event(9, "a"),)])
def test_watch_fails_if_its_node_has_skipped_events(events):
    """A gap means that a snapshot was installed, so this node never saw the events in between."""
    feed = fed("a", "b")
    watcher = feed.watch("", 0)
    feed.publish(events, 9)
    with pytest.raises(Refused, match=f"skipped the events up to revision {9 - len(events)}"):
        asyncio.run(watcher.next())
    assert (feed.revision, feed.first) == (9, 10 - len(events))
    assert revisions(feed.watch("", feed.first)) == [event.revision for event in events]


async def test_idle_watcher_gets_a_progress_notification_before_its_revision_is_compacted():
    feed = fed(kept_max=100)
    quiet = feed.watch("quiet", 0)
    waiting = asyncio.ensure_future(quiet.next())
    await asyncio.sleep(0)
    told = 0
    while not waiting.done():
        publish(feed, "busy")
        await asyncio.sleep(0)
    events, told = await waiting
    assert events == []
    assert feed.first <= told + 1, "it can come back from there"
    assert told > 50, "but not for every event"


async def test_watcher_stops_collecting_events_when_its_node_stops():
    feed = fed()
    watcher = feed.watch("", 0)
    collecting = asyncio.ensure_future(watcher.collect(until=asyncio.get_running_loop().time() + 3600))
    publish(feed, "a")
    await asyncio.sleep(0)
    assert not collecting.done()
    feed.end()
    await collecting
    with pytest.raises(Refused) as raised:
        await watcher.next()
    assert raised.value.reason is Reason.STOPPING


def test_closed_watcher_gets_no_events():
    feed = fed()
    first, _ = feed.watch("a", 0), feed.watch("a", 0)
    first.close()
    first.close()
    feed.watch("b", 0)
    publish(feed, "a")
    assert revisions(first) == [], "who has left is given nothing"


def test_a_node_that_stops_ends_its_watchers_and_takes_no_more():
    feed = fed()
    watcher = feed.watch("", 0)
    feed.end()
    with pytest.raises(Refused) as raised:
        asyncio.run(watcher.next())
    assert raised.value.reason is Reason.STOPPING
    with pytest.raises(Refused):
        feed.watch("", 0)
