"""Distributes lock events to the watchers on this node, as the node applies them.

Recent events are retained, so that a watcher can start from a past revision. Each event is routed by prefix when it is
published, so a watcher costs nothing while only other locks are busy.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from lockd.machine.outcomes import Event
from lockd.machine.wants import TREE_MODES
from lockd.serving.errors import Reason, Refused


class Watcher:
    """Queues the events of one watch on a prefix, in order, until they are sent or the watch fails."""

    def __init__(self, hub: WatchHub, prefix: str, from_revision: int) -> None:
        self.prefix = prefix
        self._hub, self._from = hub, from_revision
        self._waiting: list[Event] = []
        self._failure: Refused | None = None
        self._wakeup: asyncio.Future[None] | None = None
        self._reported = hub.revision
        """The latest revision that was reported to this watcher."""

    async def next(self) -> tuple[list[Event], int]:
        """Waits for events, and returns them with the current revision. The list is empty if only progress is reported.

        Raises Refused with COMPACTED if the watcher fell behind or the node skipped events, and with STOPPING on
        shutdown.
        """
        while not self._waiting and not self._failure and not self.is_behind:
            await self._woken()
        self.check()
        return self.take()

    async def collect(self, until: float) -> None:
        """Lets events queue up until this time of the event loop. It returns early if the queue could overflow."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until):
                while not self._failure and not self.is_behind:
                    await self._woken()

    def _woken(self) -> asyncio.Future[None]:
        self._wakeup = asyncio.get_running_loop().create_future()
        return self._wakeup

    def check(self) -> None:
        """Raises the error that ended this watch, if there is one."""
        if self._failure:
            raise self._failure

    def take(self) -> tuple[list[Event], int]:
        """Returns the queued events, which may be none, and the revision to resume after, without waiting.

        On a node that is behind, that revision is ahead of the node's own, so that a client never goes back.
        """
        events, self._waiting = self._waiting, []
        self._reported = self._hub.revision
        return events, max(self._reported, self._from - 1)

    @property
    def is_behind(self) -> bool:
        """Returns whether the watcher needs a progress report, because it could soon not resume from its
        last revision.
        """
        return self._hub.revision - self._reported > self._hub.retained_max // 2

    def replay(self, retained: deque[Event], skipped: int) -> None:
        """Queues the retained events that match the prefix, except the first `skipped`. This may scan thousands of
        events.
        """
        past, prefix = islice(retained, max(0, skipped), None), self.prefix
        self._waiting = [event for event in past if _concerns(event, prefix)]

    def put(self, event: Event) -> None:
        if event.revision < self._from or self._failure:
            return
        if len(self._waiting) >= self._hub.retained_max:
            self.fail(Refused(Reason.COMPACTED, f"the watcher fell more than {self._hub.retained_max} events behind"))
            return
        self._waiting.append(event)
        self.wake()

    def fail(self, failure: Refused) -> None:
        self._failure, self._waiting = failure, []
        self.wake()

    def wake(self) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    def close(self) -> None:
        self._hub.forget(self)


class WatchHub:
    """Retains the recent lock events of a node, and routes new ones to the watchers of matching prefixes."""

    def __init__(self, revision: int, retained_max: int) -> None:
        """Creates the hub. `revision` is that of the last event that this node has applied."""
        self.revision, self.retained_max = revision, retained_max
        self._retained: deque[Event] = deque(maxlen=retained_max)
        self._watchers: dict[str, dict[Watcher, None]] = {}
        """The open watchers, by prefix."""
        self._lengths: Counter[int] = Counter()
        """The number of watchers for each length of prefix."""
        self._failure: Refused | None = None
        self._checked_at = revision

    @property
    def first(self) -> int:
        """Returns the oldest revision from which a watch can start."""
        return self._retained[0].revision if self._retained else self.revision + 1

    def publish(self, events: Sequence[Event], revision: int) -> None:
        """Delivers newly applied events to their watchers, and advances to `revision`.

        If events are missing before these, all watchers fail with COMPACTED.
        """
        reached = events[0].revision - 1 if events else revision
        if reached != self.revision:
            self._reset(reached)
        self.revision = revision
        self._retained.extend(events)
        if self._watchers:
            for event in events:
                for watcher in self._watchers_of(event):
                    watcher.put(event)
            self._wake_idle_watchers()

    def watch(self, prefix: str, from_revision: int) -> Watcher:
        """Opens a watcher, which the caller must close. It starts at `from_revision`, which may lie ahead, or now if
        that is 0.

        Raises Refused with COMPACTED or STOPPING.
        """
        if self._failure:
            raise self._failure
        if 0 < from_revision < self.first:
            raise Refused(
                Reason.COMPACTED,
                f"revision {from_revision} has been compacted: the oldest revision on this node is {self.first}",
            )
        watcher = Watcher(self, prefix, from_revision)
        if 0 < from_revision <= self.revision:
            watcher.replay(self._retained, from_revision - self.first)
        self._watchers.setdefault(prefix, {})[watcher] = None
        self._lengths[len(prefix)] += 1
        return watcher

    def forget(self, watcher: Watcher) -> None:
        of_prefix = self._watchers.get(watcher.prefix, {})
        if watcher in of_prefix:
            del of_prefix[watcher]
            self._lengths[len(watcher.prefix)] -= 1
            if not self._lengths[len(watcher.prefix)]:
                del self._lengths[len(watcher.prefix)]
            if not of_prefix:
                del self._watchers[watcher.prefix]

    def end(self) -> None:
        """Ends all watches, and refuses new ones, because the node is stopping."""
        self._failure = Refused(Reason.STOPPING)
        for watcher in self._all():
            watcher.fail(self._failure)

    def _reset(self, revision: int) -> None:
        """Drops the retained events and fails all watchers, because a snapshot skipped ahead to this revision."""
        self._retained.clear()
        for watcher in self._all():
            watcher.fail(Refused(Reason.COMPACTED, f"this node skipped the events up to revision {revision}"))
        self.revision = self._checked_at = revision

    def _watchers_of(self, event: Event) -> Iterator[Watcher]:
        """Yields each watcher that matches the event once. It needs one lookup per lock name and distinct prefix
        length. Only the events of tree locks, which also concern the watchers beneath them, scan all prefixes.
        """
        prefixes = {name[:length] for name, _ in event.wants for length in self._lengths if length <= len(name)}
        for name, mode in event.wants:
            if mode in TREE_MODES:
                prefixes.update([prefix for prefix in self._watchers if prefix.startswith(name)])
        return (watcher for prefix in prefixes for watcher in self._watchers.get(prefix, ()))

    def _wake_idle_watchers(self) -> None:
        """Wakes all watchers at intervals of a quarter of the retained events, so that idle ones can
        report progress.
        """
        if self.revision - self._checked_at > self.retained_max // 4:
            self._checked_at = self.revision
            for watcher in self._all():
                watcher.wake()

    def _all(self) -> list[Watcher]:
        return [watcher for watchers in self._watchers.values() for watcher in watchers]


def _concerns(event: Event, prefix: str) -> bool:
    """Returns whether the event is about a lock with this prefix, or about a tree lock above it."""
    for name, mode in event.wants:  # noqa: SIM110  # a replay calls this for every event, and any() is slower
        if name.startswith(prefix) or (mode in TREE_MODES and prefix.startswith(name)):
            return True
    return False
