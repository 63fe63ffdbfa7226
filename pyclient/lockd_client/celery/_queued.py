"""Describes a queued message in its marker, so that a later sender can judge whether it will still run.

Nobody is told when a queue is purged or a broker loses its data. Unless a sender can see the message in its queue, it
therefore sends a stand-in, which is a copy with the same IDs. The run record lets only one of the two run.
"""

import json
import math
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.exceptions import OperationalError

from lockd_client import Holder
from lockd_client.celery._delivery import MESSAGE_ID, stand_in_expiry
from lockd_client.celery._markers import TASK_ID

SEARCHED = 100
"""A sender looks for a message among this many of the newest in its queue."""
UNKNOWN_QUEUE = "?"
"""The queue of a message whose route names only an exchange."""
CLOCK_SKEW_S = 1.0
"""ETAs that are this close count as equal, because they come from the clocks of different senders."""


@dataclass(frozen=True)
class QueuedMessage:
    """Describes the message of a marker. Only `task_id` is set if the task runs, or an older release queued it."""

    task_id: str
    message_id: str = ""
    """Empty if no copy can stand in for the message, because other tasks are linked to it."""
    queue: str = ""
    eta: float = 0.0
    expires: float = math.inf
    is_retry: bool = False

    @classmethod
    def of(cls, holder: Holder) -> QueuedMessage:
        get = holder.metadata.get
        times = float(get("eta", 0.0)), float(get("expires", math.inf))
        return cls(get(TASK_ID, ""), get("message_id", ""), get("queue", ""), *times, bool(get("is_retry")))

    def covers(self, later: QueuedMessage) -> bool:
        """Returns whether this message is due soon enough, and expires late enough, to do the work of a later one."""
        now = time.time()
        due = max(now, later.eta)
        if self.eta > due + CLOCK_SKEW_S and not self.is_retry:  # New calls must not defeat a retry's backoff.
            return False
        # If it had to last for all of the later one's time, two calls with `expires=60` would never be duplicates.
        return self.expires > max(now, self.eta) and self.expires >= (due + later.expires) / 2

    def is_in_queue(self, connection: Any) -> bool:
        """Returns whether the broker shows the message, in a form that only a revocation of its ID can stop."""
        for message in _newest(connection, self.queue, self.task_id):
            headers = message.get("headers") or {}
            is_same = headers.get("id") == self.task_id and self.message_id in ("", headers.get(MESSAGE_ID))
            if is_same and not headers.get("stamped_headers") and stand_in_expiry(headers) >= self.expires:
                return True
        return False

    def metadata(self) -> dict[str, str]:
        return {key: str(value) for key, value in vars(self).items() if value and value != math.inf}


def timestamp(when: float | str | datetime | None, default: float) -> float:
    """Converts a countdown, an ETA or an expiry, in any form that Celery accepts, to seconds since the epoch."""
    if isinstance(when, int | float):
        return round(time.time() + when, 3)
    if when and isinstance(when, str | datetime):
        return float(maybe_make_aware(maybe_iso8601(when), UTC).timestamp())
    return default


def _newest(connection: Any, queue: str, task_id: str) -> list[dict[str, Any]]:
    """Returns the newest messages of a queue that may belong to a task. Most brokers cannot show any."""
    kind = connection.transport.driver_type
    if kind == "memory":
        return list(connection.default_channel._queue_for(queue).queue)[-SEARCHED:]  # noqa: SLF001 - kombu cannot peek
    if kind != "redis":
        return []
    try:
        connection.ensure_connection(max_retries=0)
        channel = connection.default_channel
        with channel.conn_or_acquire() as client, client.pipeline(transaction=False) as pipeline:
            is_prefixed = "LRANGE" in getattr(pipeline, "PREFIXED_SIMPLE_COMMANDS", ())
            for priority in channel.priority_steps:
                key = channel._q_for_pri(queue, priority)  # noqa: SLF001 - kombu has no public name for a priority's list
                pipeline.lrange(key if is_prefixed else f"{channel.global_keyprefix}{key}", 0, SEARCHED - 1)
            return [json.loads(each) for found in pipeline.execute() for each in found if task_id.encode() in each]
    except (OperationalError, *connection.connection_errors, *connection.channel_errors):
        return []
