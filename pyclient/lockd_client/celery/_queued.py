"""Describes a queued message in its marker, so that a later sender can judge whether it will still run.

Nobody is told when a queue is purged, and a message that has left its queue may just as well be waiting in a worker. A
sender that is in doubt therefore sends a copy with the same IDs. The run record lets only one of the two run.
"""

import math
import time
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.exceptions import OperationalError

from lockd_client import Holder
from lockd_client.celery._markers import TASK_ID

TRUSTED_FOR_S = 120.0
"""A message is assumed to be in its queue for this long, provided that the queue has not been seen empty."""
REMEMBERED = 10_000
CLOCK_SKEW_S = 1.0
"""ETAs that are this close count as equal, because they come from the clocks of different senders."""


@dataclass(frozen=True)
class QueuedMessage:
    """What a marker says about its message. Only `task_id` is set if the task runs, or an older release queued it."""

    task_id: str
    message_id: str = ""
    """This is empty if no copy can stand in for the message, because other tasks are linked to it."""
    queue: str = ""
    eta: float = 0.0
    expires: float = math.inf
    is_retry: bool = False

    @classmethod
    def of(cls, holder: Holder) -> "QueuedMessage":
        get = holder.metadata.get
        times = float(get("eta", 0.0)), float(get("expires", math.inf))
        return cls(get(TASK_ID, ""), get("message_id", ""), get("queue", ""), *times, bool(get("is_retry")))

    def covers(self, later: "QueuedMessage") -> bool:
        """Returns whether this message is due soon enough, and expires late enough, to do the work of a later one."""
        now = time.time()
        due = max(now, later.eta)
        if self.eta > due + CLOCK_SKEW_S and not self.is_retry:  # New calls must not defeat a retry's backoff.
            return False
        # If it had to last for all of the later one's time, two calls with `expires=60` would never be duplicates.
        return self.expires > max(now, self.eta) and self.expires >= (due + later.expires) / 2

    def metadata(self) -> dict[str, str]:
        return {key: str(value) for key, value in vars(self).items() if value and value != math.inf}


def timestamp(when: float | str | datetime | None, default: float) -> float:
    """Converts a countdown, an ETA or an expiry, in any form that Celery accepts, to seconds since the epoch."""
    if isinstance(when, int | float):
        return round(time.time() + when, 3)
    if when and isinstance(when, str | datetime):
        return float(maybe_make_aware(maybe_iso8601(when), timezone.utc).timestamp())
    return default


@dataclass
class Doubts:
    """Decides when this process should doubt that a message still exists."""

    seen_empty: dict[str, float] = field(default_factory=dict)
    """When each queue was last found empty."""
    copies: OrderedDict[str, tuple[int, float]] = field(default_factory=OrderedDict)
    """How many copies of each message this process has sent, and when it sent the last one."""

    def may_be_lost(self, producer: Any, message: QueuedMessage, age: float) -> bool:
        """Returns whether to send the message again. The pause between copies doubles, so that they stay few."""
        now = time.monotonic()
        count, sent = self.copies.get(message.message_id, (0, now - age))
        if not message.queue or now - sent < 2**count - 2:
            return False
        if now - sent > TRUSTED_FOR_S * 2**count:
            return True
        if _is_empty(producer.connection, message.queue):
            self.seen_empty[message.queue] = now
        return self.seen_empty.get(message.queue, -math.inf) >= sent

    def note_copy(self, message: QueuedMessage) -> None:
        count, _ = self.copies.pop(message.message_id, (0, 0.0))
        self.copies[message.message_id] = (count + 1, time.monotonic())
        if len(self.copies) > REMEMBERED:
            self.copies.popitem(last=False)


def _is_empty(connection: Any, queue: str) -> bool:
    """Returns True unless the broker confirms that the queue has messages."""
    try:
        connection.ensure_connection(max_retries=0)
        return not connection.default_channel.queue_declare(queue=queue, passive=True).message_count
    except (OperationalError, *connection.connection_errors, *connection.channel_errors):
        return True
