"""Provides the checks that keep a command out of the log if applying or storing it would fail.

The node that receives a call applies stricter limits (lockd/access/rules.py) and reports them to the caller. The checks
here are the leader's defence against what other members propose. Every node applies every entry, and replays it after a
restart, so one command that made `apply` raise would crash the whole cluster permanently.

Each check returns a description of the problem, or an empty string. apply.validation_error() runs them.
"""

from lockd.machine import commands as c
from lockd.machine.commands import Acquire, Mode, Once, Schedule
from lockd.machine.constants import (
    DAY_MS,
    LOCK_DELAY_MAX_MS,
    NAMES_PER_REQUEST_MAX,
    RUN_KEEP_MAX_MS,
    RUN_KEY_BYTES_MAX,
    SCHEDULE_BYTES_MAX,
    SLOTS_MAX,
)

DURATION_MAX_MS = 2**53
"""The longest valid TTL or wait. Adding it to any clock value still fits in 64 bits."""

SEQUENCE_MAX = 2**63 - 1
"""The highest sequence number that a client may use in a request ID or an acknowledgement."""

_CLIENT_ID_BYTES = 1 + 16 + 8


def check_ttl(ttl_ms: int) -> str:
    return f"ttl_ms: {ttl_ms} is above {DURATION_MAX_MS}" if ttl_ms > DURATION_MAX_MS else ""


def check_lock_delay(delay_ms: int) -> str:
    return f"lock_delay_ms: {delay_ms} is above {LOCK_DELAY_MAX_MS}" if delay_ms > LOCK_DELAY_MAX_MS else ""


def check_wants(command: c.Acquire | c.Convert) -> str:
    names = {name for name, _ in command.wants}
    if not 0 < len(command.wants) <= NAMES_PER_REQUEST_MAX or len(names) < len(command.wants) or "" in names:
        return f"wants: must be 1 to {NAMES_PER_REQUEST_MAX} different names"
    if [name for name, mode in command.wants if mode is c.Mode.SLOTS] != [slots.name for slots in command.slots]:
        return "slots: must have one entry for each want of the mode SLOTS"
    for _, take, limit, held in command.slots:
        if held or not 0 < take <= SLOTS_MAX or not 0 <= limit <= SLOTS_MAX:
            return f"slots: take must be 1 to {SLOTS_MAX}, limit 0 to {SLOTS_MAX}, and held empty"
    return ""


def check_request(request: c.Request) -> str:
    answered = request.answered
    if answered is None:
        return check_key(request.key)
    if not request.key.client:
        return "answered: requires a client ID and sequence number"
    least = answered.below
    for first, last in answered.ranges:
        if not least <= first <= last:
            return "answered: ranges must ascend"
        least = last + 1
    return "answered: sequence number too large" if least > SEQUENCE_MAX + 1 else check_key(request.key)


def check_key(key: c.Key) -> str:
    if key.id[:1] == c.CLIENT_ID:
        if len(key.id) != _CLIENT_ID_BYTES or key.sequence > SEQUENCE_MAX:
            return "key: invalid client ID or sequence number"
    elif key.id[:1] != c.FREE_ID or len(key.id) == 1:
        return "key: unknown form of request ID"
    return ""


def check_once(command: Acquire, once: Once) -> str:
    if [want.mode for want in command.wants] != [Mode.EXCLUSIVE] or command.reentrant:
        return "once: requires one exclusive lock that is not re-entrant"
    if not 0 < len(once.key.encode()) <= RUN_KEY_BYTES_MAX:
        return f"once.key: must have 1 to {RUN_KEY_BYTES_MAX} bytes"
    if not 0 < once.keep_ms <= RUN_KEEP_MAX_MS:
        return f"once.keep_ms: must be 1 to {RUN_KEEP_MAX_MS}"
    return "once.period_ms: must divide a day, or be a week" if once.period_ms and not is_period(once.period_ms) else ""


def check_schedule(once: Once | None, schedule: Schedule) -> str:
    if once is None:
        return "schedule: requires once"
    if once.period_ms and (schedule.text or schedule.due_in_ms or schedule.due_unix_ms):
        return "schedule: only allowance_ms can be combined with once.period_ms"
    if not once.period_ms and not (0 < len(schedule.text.encode()) <= SCHEDULE_BYTES_MAX and schedule.due_in_ms):
        return f"schedule: requires due_in_ms and a text of 1 to {SCHEDULE_BYTES_MAX} bytes"
    if max(schedule.due_in_ms, schedule.allowance_ms) > RUN_KEEP_MAX_MS:
        return f"schedule: due_in_ms and allowance_ms must be at most {RUN_KEEP_MAX_MS}"
    return f"schedule.due_unix_ms: must be at most {DURATION_MAX_MS}" if schedule.due_unix_ms > DURATION_MAX_MS else ""


def is_period(period_ms: int) -> bool:
    """Returns whether a positive duration divides a day or is a week."""
    return DAY_MS % period_ms == 0 or period_ms == 7 * DAY_MS
