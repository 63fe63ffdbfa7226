"""Implements LockService.Watch, which streams lock events to clients.

A busy watch combines its events into a limited number of messages per second. Replaying past events takes CPU time like
any other work, so it is done in chunks that are scheduled fairly among the watchers.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from contextlib import suppress

from lockd.access import validation
from lockd.access.admission import Admission
from lockd.machine.outcomes import Event
from lockd.machine.wants import TREE_MODES
from lockd.server.services import translate
from lockd.server.services.stall import stall_of
from lockd.server.services.stream import Pace
from lockd.server.services.watch_hub import Watcher, WatchHub
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.rpc import Send
from lockd.serving.limits.scheduler import BYTES_PER_START, FairScheduler
from lockd.serving.limits.slots import FairSlots
from lockd_client.proto import lockd_pb2 as pb

MESSAGE_BYTES_MAX = 1024 * 1024
"""Events are combined into messages of up to this size."""

MESSAGE_INTERVAL_S, MESSAGE_BURST = 0.05, 20
"""After a burst of this many messages, a watch sends only one in each interval.

In a program with busy threads, reading a message takes several turns at the GIL, however few events it has. gRPC would
buffer minutes of small messages for such a reader before the node noticed that it is slow.
"""

EVENTS_PER_CHUNK = 64
EVENTS_PER_START = 4
"""Encoding this many events uses as much of the scheduler's budget as starting one call."""

QUIET_S = 2.0
"""After this long without events, a watch gets a progress message, or is ended if the node has stalled."""


class Watches:
    """Serves LockService.Watch, and tracks the watches that are open on this node."""

    def __init__(self, hub: WatchHub, admission: Admission) -> None:
        self._hub, self._admission = hub, admission
        self._open: dict[Watcher, str] = {}
        """The open watchers, each with its caller's credential."""
        self._slots = FairSlots("watchers_max", admission.limits.watchers_max)
        self._scheduler = FairScheduler()
        """Watches have their own scheduler, so they do not use up the budget of other calls."""
        self._encoded: dict[int, bytes] = {}
        """A cache of encoded events by revision, for watchers that may see all of an event's lock names.

        The events of tree locks are not cached, because they depend on the watcher's prefix.
        """

    async def Watch(self, message: pb.WatchRequest, caller: Caller, send: Send) -> None:  # noqa: N802 - gRPC's name
        """Streams the events of a prefix until the client disconnects or the watch fails.

        The first message is sent immediately, even if it has no events. It confirms that no later event will be missed.
        """
        policy, credential = self._admission.policy, caller.credential
        validation.check_text("prefix", message.prefix, self._admission.limits.name_bytes, "name_bytes")
        policy.check_read(credential, message.prefix)
        with (
            self._slots.slot(caller.key),
            self._admission.long_calls(caller).track(caller),
            self._admission.replica.events.watched(),
        ):
            await self._watch(message, caller, send)

    async def _watch(self, message: pb.WatchRequest, caller: Caller, send: Send) -> None:
        await self._scheduler.take(caller.key)
        watcher = self._hub.watch(message.prefix, message.from_revision)
        if message.from_revision:
            self._scheduler.exhaust()  # every retained event was scanned
        self._open[watcher] = caller.credential
        try:
            events, revision = watcher.take()
            now, due = asyncio.get_running_loop().time, -math.inf
            while True:
                await self._send_events(watcher, caller, send, events, revision, progress=message.progress)
                due = max(due, now() - MESSAGE_BURST * MESSAGE_INTERVAL_S) + MESSAGE_INTERVAL_S
                if due > now():
                    await watcher.collect(until=due)
                events, revision = await self._next(watcher, send, progress=message.progress)
        finally:
            del self._open[watcher]
            watcher.close()

    async def _next(self, watcher: Watcher, send: Send, *, progress: bool) -> tuple[list[Event], int]:
        """Waits until there is something to send. Raises Refused if the node has stalled.

        A stalled node still accepts a new watch, and ends it only after QUIET_S. Clients thus move from node to node
        during an outage of the whole cluster, without running into their timeout.
        """
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(QUIET_S):
                    return await watcher.next()
            watcher.check()
            stall = stall_of(self._admission.replica)
            if stall or progress:
                events, revision = watcher.take()
                if events or not stall:
                    return events, revision
                await send(self._message((), revision, progress=progress))  # The client resumes from this revision.
                raise stall

    def count(self) -> int:
        return len(self._open)

    def end_revoked(self) -> None:
        """Ends the watches whose access token was revoked, or no longer covers their prefix."""
        for watcher, credential in self._open.items():
            try:
                self._admission.policy.check_read(credential, watcher.prefix)
            except Refused as refused:
                watcher.fail(refused)

    async def ask_to_reconnect(self, pace: Pace) -> None:
        """Ends all watches with an error that tells their clients to reconnect."""
        for watcher in list(self._open):
            watcher.fail(Refused(Reason.RECONNECT))
            await pace()

    async def _send_events(
        self, watcher: Watcher, caller: Caller, send: Send, events: Sequence[Event], revision: int, *, progress: bool
    ) -> None:
        """Sends events in as many messages as they need. Raises Refused if the watch fails meanwhile.

        Every message but the last carries the revision of its own last event, so a client can resume after any of them.
        """
        policy = self._admission.policy
        may_see = policy.name_filter(caller.credential)
        parts: list[bytes] = []
        size = last = 0
        for index, event in enumerate(events):
            if index % EVENTS_PER_CHUNK == 0:
                watcher.check()
                await self._scheduler.take(caller.key)
                may_see = policy.name_filter(caller.credential)
                self._scheduler.charge(min(EVENTS_PER_CHUNK, len(events) - index) // EVENTS_PER_START * BYTES_PER_START)
            part = self._encode(event, may_see, watcher.prefix)
            if parts and size + len(part) > MESSAGE_BYTES_MAX:
                await send(self._message(parts, last, progress=progress))
                parts, size = [], 0
            parts.append(part)
            size, last = size + len(part), event.revision
        await send(self._message(parts, revision, progress=progress))

    def _encode(self, event: Event, may_see: Callable[[str], bool], prefix: str) -> bytes:
        """Encodes one event as a WatchResponse. Concatenating such messages gives one response with all
        their events.
        """
        if not all(mode not in TREE_MODES and may_see(name) for name, mode in event.wants):
            return pb.WatchResponse(events=[translate.event(event, may_see, prefix)]).SerializeToString()
        part = self._encoded.get(event.revision)
        if part is None:
            part = pb.WatchResponse(events=[translate.event(event, may_see, prefix)]).SerializeToString()
            self._encoded[event.revision] = part
            if len(self._encoded) > self._hub.retained_max:
                del self._encoded[next(iter(self._encoded))]
        return part

    def _message(self, parts: Sequence[bytes], revision: int, *, progress: bool) -> bytes:
        end = pb.WatchResponse(revision=revision, clock_ms=self._admission.clock_ms, progress=progress)
        return b"".join((*parts, end.SerializeToString()))
