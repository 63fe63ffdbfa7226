"""Parses the Redis commands that use locks: SET and its relatives, the reads, and scripts."""

import hashlib
import re
from collections.abc import Awaitable, Callable
from functools import partial

from lockd.access.redis_refusals import Cause
from lockd.config import RedisOperation, RedisSettings
from lockd.machine.constants import NAMES_PER_REQUEST_MAX
from lockd.redis_port.errors import PURPOSE, SYNTAX_ERROR, NewerCommand, RedisError, shown, unsupported
from lockd.redis_port.locks import Locks, Target
from lockd.redis_port.lua import NotRecognised
from lockd.redis_port.own_scripts import LearnedScripts, ScriptCall
from lockd.redis_port.recognition import Form
from lockd.redis_port.resp import OK, Reply, integer
from lockd.redis_port.scripts import DIGESTS, OPERATIONS, Call, positive_ttl
from lockd.redis_port.session import Deferred, Session

_DIGEST = re.compile(r"[0-9a-f]{40}")
_MILLISECONDS = {b"EX": 1000, b"PX": 1}
_COMPARISONS = (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE")


class LockCommands:
    """Turns each command into a `Deferred`. Its methods take the arguments after the command's name."""

    def __init__(self, locks: Locks, settings: Callable[[], RedisSettings]) -> None:
        self._locks, self._settings = locks, settings
        self._learned = LearnedScripts()

    def _target(self, session: Session, keys: list[bytes]) -> Target:
        if len(keys) > NAMES_PER_REQUEST_MAX:
            raise RedisError(f"the command has {len(keys)} keys; the limit is {NAMES_PER_REQUEST_MAX}")
        return self._locks.target(session, keys)

    # -- acquiring

    def set(self, session: Session, arguments: list[bytes]) -> Deferred:
        key, value, *options = arguments
        condition, ttl_ms = _set_options(options)
        if not condition:
            raise unsupported("SET without NX")
        target = self._target(session, [key])
        if condition == b"NX":
            acquire = partial(self._locks.acquire, target, value, ttl_ms)
            return Deferred(partial(_ok_or_nil, acquire), target.names, is_acquire=True)
        self._check_is_allowed("SET with XX")
        if not ttl_ms:
            raise unsupported("SET with XX but without EX or PX")
        return Deferred(partial(_ok_or_nil, partial(self._locks.replace, target, value, ttl_ms)), target.names)

    def setnx(self, session: Session, arguments: list[bytes]) -> Deferred:
        target = self._target(session, arguments[:1])
        return Deferred(partial(self._locks.acquire, target, arguments[1], 0), target.names, is_acquire=True)

    # -- reading

    def get(self, session: Session, arguments: list[bytes]) -> Deferred:
        target = self._target(session, arguments)
        return Deferred(partial(self._locks.get, target), target.names)

    def exists(self, session: Session, arguments: list[bytes]) -> Deferred:
        target = self._target(session, arguments)

        async def run() -> int:
            holders = dict(zip(dict.fromkeys(arguments), await self._locks.holders(target), strict=True))
            return sum(holders[key] is not None for key in arguments)

        return Deferred(run, target.names)

    def ttl(self, session: Session, arguments: list[bytes], *, unit_ms: int) -> Deferred:
        target = self._target(session, arguments)

        async def run() -> int:
            remaining_ms = await self._locks.remaining_ms(target)
            return remaining_ms if remaining_ms < 0 else (remaining_ms + unit_ms // 2) // unit_ms

        return Deferred(run, target.names)

    # -- writes that do not compare the value

    def delete(self, session: Session, arguments: list[bytes]) -> Deferred:
        self._check_is_allowed("DEL")
        target = self._target(session, arguments)

        async def run() -> int:
            return (await self._locks.release(target, None)).locks

        return Deferred(run, target.names)

    def expire(self, session: Session, arguments: list[bytes], *, unit_ms: int) -> Deferred:
        self._check_is_allowed("EXPIRE" if unit_ms > 1 else "PEXPIRE")
        target, ttl_ms = self._target(session, arguments[:1]), unit_ms * integer(arguments[1])
        return Deferred(partial(self._locks.expire, target, None, ttl_ms), target.names, is_renewal=True)

    def _check_is_allowed(self, command: str) -> None:
        if not self._settings().allow_unchecked_writes:
            raise RedisError(
                f"{command} does not compare the lock's value, so a late holder could end its successor's lock. "
                "lockd refuses it because cluster.yml sets redis.allow_unchecked_writes to false",
                cause=Cause.UNCHECKED_WRITE,
            )

    # -- scripts

    def eval(self, session: Session, arguments: list[bytes]) -> Deferred:
        return self._script(session, self._load(_digest(arguments[0]), arguments[0]), arguments[1:])

    def evalsha(self, session: Session, arguments: list[bytes]) -> Deferred:
        digest = arguments[0].decode("latin-1").lower()
        if (script := self._known(digest)) is None:
            is_lasting = _DIGEST.fullmatch(digest) and self._learned.note_miss(digest)
            message = f"No matching script: {shown(arguments[0])}. Please use EVAL; {PURPOSE}"
            raise RedisError(message, "NOSCRIPT", Cause.UNKNOWN_SCRIPT if is_lasting else None)
        return self._script(session, script, arguments[1:])

    def script(self, _session: Session, arguments: list[bytes]) -> Reply:
        match [arguments[0].upper(), *arguments[1:]]:
            case [b"LOAD", text]:
                digest = _digest(text)
                self._load(digest, text)
                return digest
            case [b"EXISTS", *digests] if digests:
                return [int(self._known(digest.decode("latin-1").lower()) is not None) for digest in digests]
        raise unsupported(f"this form of SCRIPT {shown(arguments[0])}")

    def _known(self, digest: str) -> RedisOperation | Form | None:
        return DIGESTS.get(digest) or self._settings().scripts.get(digest) or self._learned.get(digest)

    def _load(self, digest: str, text: bytes) -> RedisOperation | Form:
        """Returns what a script does. Raises RedisError if that is unknown."""
        try:
            return self._known(digest) or self._learned.learn(digest, text)
        except NotRecognised as reason:
            raise RedisError(
                f"lockd runs no Lua, and does not know the script with the SHA-1 {digest}: {reason}",
                cause=Cause.UNKNOWN_SCRIPT,
            ) from None

    def _script(self, session: Session, script: RedisOperation | Form, arguments: list[bytes]) -> Deferred:
        """Parses the number of keys, the keys and the arguments of a known script."""
        if not isinstance(script, Form):
            return self._operation(session, script, arguments)
        count = integer(arguments[0])
        if not 0 <= count < len(arguments):
            raise RedisError(f"the number of keys is {count}, but {len(arguments) - 1} arguments follow")
        call = ScriptCall(script, {"KEYS": arguments[1 : count + 1], "ARGV": arguments[count + 1 :]})
        target = self._target(session, [call.key])
        return Deferred(partial(call.run, self._locks, target), target.names, call.takes, call.extends)

    def _operation(self, session: Session, name: RedisOperation, arguments: list[bytes]) -> Deferred:
        operation, count = OPERATIONS[name], integer(arguments[0])
        if count < 1 or (count > 1 and not operation.takes_sets):
            expected = "at least one key" if operation.takes_sets else "one key"
            raise RedisError(f"the operation {name} takes {expected}, not {count}")
        keys, rest = arguments[1 : count + 1], arguments[count + 1 :]
        if len(rest) != operation.arguments:
            raise RedisError(
                f"the operation {name} takes {operation.arguments} arguments after its keys, not {len(rest)}"
            )
        call = Call(self._target(session, keys), count, rest[0], rest[1:])
        is_acquire = name == "acquire"
        is_renewal = operation.arguments > 1 and not is_acquire
        return Deferred(partial(operation.run, self._locks, call), call.target.names, is_acquire, is_renewal)


def _digest(text: bytes) -> str:
    return hashlib.sha1(text, usedforsecurity=False).hexdigest()


async def _ok_or_nil(run: Callable[[], Awaitable[bool]]) -> Reply:
    return OK if await run() else None


def _set_options(options: list[bytes]) -> tuple[bytes, int]:
    """Returns the condition of a SET, which is NX, XX or empty, and its TTL in milliseconds, or 0 for none."""
    condition, ttl_ms, words = b"", 0, iter(options)
    for word in map(bytes.upper, words):
        if word in (b"NX", b"XX") and condition in (b"", word):
            condition = word
        elif word in _MILLISECONDS and not ttl_ms and (number := next(words, None)) is not None:
            ttl_ms = _MILLISECONDS[word] * positive_ttl(number)
        elif word in (b"NX", b"XX", *_MILLISECONDS):
            raise RedisError("syntax error")
        elif word in _COMPARISONS:
            raise NewerCommand(f"{SYNTAX_ERROR}: the option {shown(word)} of SET is not supported")
        else:
            raise unsupported(f"the option {shown(word)} of SET")
    return condition, ttl_ms
