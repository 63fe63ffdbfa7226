"""Recognises the Lua scripts of lock libraries by their SHA-1 digests, and maps each to an operation.

To add a library, read each of its scripts, choose the operation that does exactly the same, and add the digest here.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from lockd.config import RedisOperation
from lockd.redis_port.errors import RedisError
from lockd.redis_port.locks import Locks, Target
from lockd.redis_port.resp import integer

DIGESTS: Mapping[str, RedisOperation] = {
    # redis-py 3.5 to 8.0, blocking and asyncio
    "c3f8721cbb97f72bc19e972846bd7aaf91901658": "release",
    "a4e8783852e6b949f9ef3a97212805108459a890": "add_or_extend",
    "1cac51482acf5858da00f6d685d68f886cd6b6b2": "extend",
    # redis-py 8.2, which has the same release
    "f335028e570b0f7f958d558097d9857b8dd9b09b": "add_or_extend_if_positive",
    "86adac77e1e4eac7090cbbe12386ad98a2b4124c": "extend_if_positive",
    # node-redlock 4.1
    "e5a322e2634ef59a516e8ea150cb085afafee684": "acquire",
    "517e7ed95f00c0c4a209c6a7afcc6ab797d30b85": "release",
    "1d48b4c6fea2cdadc46b3346de5c2eaf121c7bb3": "extend_all",
    # node-redlock 4.2, which has the same acquire
    "0f0f23b9048b36752b5be114f357ba083449f908": "release",
    "ce46f80993d5dac20dd066eb301a4e37994bdbed": "extend_all",
    # node-redlock 5.0.0-beta.1 and beta.2
    "96da70f7716f27d278a5218544df37fd8b0a5e4c": "acquire",
    "e4612211c9f8f51c257e26e056b0a654b3187242": "release",
    "aed6f382e410db8ba7926d4e5e9aab410bf2a78a": "extend_all",
    # redis-semaphore's Mutex: its release in 4.1 to 6.0, and its refresh in 4.1 to 5.0 and in 5.5 to 6.0
    "7157921a7cc7cfba979acf6d63f073151df17d12": "release",
    "15c8f9866a66624fdde522d8ee86a463c6a7b821": "extend_or_acquire",
    "594683e49a64ebaf975caf5f8079a1d097c438f1": "extend",
    # redsync 1.2 to 4.11
    "00583931c4e4d483f6233879c133c71ed5393f9d": "release",
    "53692746b44cae854b8dfa32b177218bbe40baee": "extend",
    "d75bb8b5bd13532ddedd17762e772346e39b321e": "extend",
    # redsync 4.12 to 4.14, which also have the previous script
    "e950836ed1e694540c503ef9972b8de518044d3b": "release_or_report_missing",
    "b6b55c439e02c6f52ffb8be7ec8c0d0ac816ea79": "extend_or_acquire",
    # Laravel 5.8 to 13, and the refresh of later releases of 13
    "647c65a442733a1aa440f99908d249d13b4d6c4a": "release",
    "d5f94f1848f0c54fff99d99dbc4d54184a157c02": "extend_seconds",
    # ShedLock 6.7 to 7.9, with safeUpdate
    "194f3902b2dd08557818d09fc2e7682d91480e53": "release",
    "67256370c2d1c87e2250898075542b1a7fa5b917": "extend",
}


class Call(NamedTuple):
    """Contains the arguments of one call of a script."""

    target: Target
    key_count: int
    """The number of keys that the client gave, including repeated ones."""
    value: bytes
    rest: list[bytes]
    """The arguments after the value."""


class Operation(NamedTuple):
    """Describes what a script does. Its first argument is always the lock's value."""

    run: Callable[[Locks, Call], Awaitable[int]]
    arguments: int
    takes_sets: bool = False
    """True if the script accepts several keys."""


def positive_ttl(argument: bytes) -> int:
    """Parses the TTL of a SET. Raises RedisError unless it is a positive integer."""
    if (ttl := integer(argument)) <= 0:
        raise RedisError("invalid expire time in 'set' command")
    return ttl


async def _acquire(locks: Locks, call: Call) -> int:
    return call.key_count * await locks.acquire(call.target, call.value, positive_ttl(call.rest[0]))


async def _release(locks: Locks, call: Call) -> int:
    return (await locks.release(call.target, call.value)).locks


async def _release_or_report_missing(locks: Locks, call: Call) -> int:
    count, is_taken = await locks.release(call.target, call.value)
    return count if count or is_taken else -1


async def _extend(locks: Locks, call: Call) -> int:
    return int(await locks.expire(call.target, call.value, integer(call.rest[0])))


async def _extend_all(locks: Locks, call: Call) -> int:
    return call.key_count * await locks.expire(call.target, call.value, positive_ttl(call.rest[0]))


async def _extend_seconds(locks: Locks, call: Call) -> int:
    if (seconds := integer(call.rest[0])) > 0:
        return int(await locks.expire(call.target, call.value, 1000 * seconds))
    if await locks.has_value(call.target, call.value, needs_expiry=True):
        raise RedisError("lockd cannot remove the TTL of a held lock")
    return int(await locks.has_value(call.target, call.value))


async def _extend_if_positive(locks: Locks, call: Call) -> int:
    if integer(call.rest[0]) > 0:
        return await _extend(locks, call)
    return int(await locks.has_value(call.target, call.value))


async def _extend_or_acquire(locks: Locks, call: Call) -> int:
    return await _extend(locks, call) or await _acquire(locks, call)


async def _add_or_extend(locks: Locks, call: Call, *, may_release: bool = True) -> int:
    ttl_ms = integer(call.rest[0])
    if call.rest[1] == b"0":
        return int(await locks.add_time(call.target, call.value, ttl_ms, may_release=may_release))
    if ttl_ms > 0 or may_release:
        return int(await locks.expire(call.target, call.value, ttl_ms, needs_expiry=True))
    return int(await locks.has_value(call.target, call.value, needs_expiry=True))


async def _add_or_extend_if_positive(locks: Locks, call: Call) -> int:
    return await _add_or_extend(locks, call, may_release=False)


OPERATIONS: Mapping[RedisOperation, Operation] = {
    "acquire": Operation(_acquire, 2, takes_sets=True),
    "release": Operation(_release, 1, takes_sets=True),
    "release_or_report_missing": Operation(_release_or_report_missing, 1),
    "extend": Operation(_extend, 2),
    "extend_if_positive": Operation(_extend_if_positive, 2),
    "extend_or_acquire": Operation(_extend_or_acquire, 2),
    "extend_all": Operation(_extend_all, 2, takes_sets=True),
    "extend_seconds": Operation(_extend_seconds, 2),
    "add_or_extend": Operation(_add_or_extend, 3),
    "add_or_extend_if_positive": Operation(_add_or_extend_if_positive, 3),
}
