"""Maps Redis keys to lock names, values to metadata, and TTLs to leases."""

import base64
import re
from dataclasses import replace

from lockd.access.validation import check_name, invalid
from lockd.config import Limits
from lockd.machine.commands import Mode
from lockd.machine.outcomes import Holder
from lockd.redis_port.errors import shown

Metadata = tuple[tuple[str, str], ...]

TEXT, BINARY = "redis", "redis-base64"
"""A hold stores its Redis value under one of these metadata keys, depending on whether the value is valid UTF-8."""

DRIFT_PERCENT, DRIFT_MAX_MS = 101, 250
"""A lease is this percentage of the TTL, because the leader's clock may run faster than the client's.

The addition is capped, because a scheduled job often takes its lock for one second less than its interval.
"""

_DATABASE_PREFIX = re.compile(r"redis-db[1-9][0-9]*/")


def lock_name(key: bytes, database: int, limits: Limits) -> str:
    """Returns the lock name of a key in a database. Raises Refused if it is not a valid name."""
    name = name_prefix(key, database)
    check_name(name, limits, "key")
    return name


def name_prefix(start: bytes, database: int) -> str:
    """Returns how the lock names begin whose keys have this start. Raises Refused if there can be none."""
    try:
        name = start.decode()
    except UnicodeDecodeError:
        raise invalid("key", f"{shown(start)} is not valid UTF-8, so it cannot be a lock name") from None
    if database:
        return f"redis-db{database}/{name}"
    if reserved := _DATABASE_PREFIX.match(name):
        raise invalid("key", f"starts with {reserved[0]!r}, which is reserved for the keys of another database")
    return name


def key_of(name: str, database: int) -> str | None:
    """Returns the key of a lock name, or None if it belongs to another database."""
    found = _DATABASE_PREFIX.match(name)
    prefix = found[0] if found else ""
    return name.removeprefix(prefix) if prefix == name_prefix(b"", database) else None


def to_metadata(value: bytes) -> Metadata:
    """Returns the metadata of a hold that has this Redis value. Different values give different metadata."""
    try:
        return ((TEXT, value.decode()),)
    except UnicodeDecodeError:
        return ((BINARY, base64.b64encode(value).decode()),)


def value_of(holder: Holder) -> bytes | None:
    """Returns the Redis value of a hold, or None if the lock was not taken through the Redis port."""
    if holder.mode is not Mode.EXCLUSIVE or holder.session or holder.run_key or len(holder.metadata) != 1:
        return None
    ((key, text),) = holder.metadata
    try:
        if key == TEXT:
            return text.encode()
        return base64.b64decode(text, validate=True) if key == BINARY else None
    except ValueError:  # Any client can write anything into the metadata.
        return None


def lease_ms(ttl_ms: int, limits: Limits) -> int:
    """Returns the length of a lease that outlasts a TTL. Raises Refused if the TTL exceeds the maximum."""
    if ttl_ms > limits.ttl_max_ms:
        raise invalid("the TTL", f"is {ttl_ms} ms; limits.ttl_max_ms is {limits.ttl_max_ms}", "ttl_max_ms")
    return max(min(-(-ttl_ms * DRIFT_PERCENT // 100), ttl_ms + DRIFT_MAX_MS), limits.ttl_min_ms)


def with_room_for_drift(limits: Limits) -> Limits:
    """Returns limits that allow the lease of the longest TTL. By default that is one day, which many programs use."""
    return replace(limits, ttl_max_ms=lease_ms(limits.ttl_max_ms, limits))


def guaranteed_ms(remaining_ms: int) -> int:
    """Returns how long a lease with this much time left lasts on the client's clock."""
    return max(remaining_ms * 100 // DRIFT_PERCENT, remaining_ms - DRIFT_MAX_MS)
