"""Lists the commands of the Redis port, and runs each with the node's authentication, limits and metrics."""

import asyncio
from collections.abc import Callable, Sequence, Set
from functools import partial
from time import monotonic
from typing import NamedTuple

import structlog

from lockd.access.admission import Admission
from lockd.access.redis_refusals import Cause
from lockd.clock import Clock
from lockd.config import Config, NodeAddress, RedisSettings
from lockd.logs.rate_limit import RateLimitedLog
from lockd.redis_port import session_commands, subscriptions
from lockd.redis_port.arrivals import ArrivalClock
from lockd.redis_port.availability import Availability
from lockd.redis_port.errors import (
    NODE_FAILURES,
    PURPOSE,
    UNKNOWN_COMMAND,
    NewerCommand,
    NotAuthenticated,
    RedisError,
    from_refusal,
    shown,
    unsupported,
)
from lockd.redis_port.fallbacks import Fallbacks
from lockd.redis_port.freshness import Freshness
from lockd.redis_port.lock_commands import LockCommands
from lockd.redis_port.locks import Locks
from lockd.redis_port.resp import ARGUMENTS_MAX, NO_REPLY, Reply
from lockd.redis_port.scans import Scans
from lockd.redis_port.sentinel import Sentinel
from lockd.redis_port.session import Deferred, Session
from lockd.serving.errors import LIMIT_PAUSE_S, THROTTLED, Reason, Refused, drop_traceback
from lockd.serving.identity import Authenticator
from lockd.serving.limits.shared import SharedLimits
from lockd.serving.metrics.calls import LEFT, NOT_DONE, OK, CallMetrics
from lockd.serving.refusals import Refusals

log = structlog.get_logger("lockd.redis")

OTHER = "Redis.other"
"""The method label of unknown commands, and of input that is not a command."""

_LOGINS = (b"AUTH", b"HELLO")
_BEFORE_LOGIN = (*_LOGINS, b"QUIT")
_IN_TRANSACTION = (b"EXEC", b"DISCARD", b"QUIT")
_SCRIPT_CALLS = (b"EVAL", b"EVALSHA")
_NEWER_COMMANDS = (b"DELEX", b"DIGEST")

_PROBES = frozenset(b"HELLO CLIENT COMMAND CONFIG CLUSTER READONLY READWRITE PING INFO".split())
"""Clients try these when they connect, and go on if they fail with ERR. Such refusals are not logged."""


class Command(NamedTuple):
    """Describes a command by its handler, and by the fewest and the most arguments that it takes."""

    handler: Callable[[Session, list[bytes]], Reply | Deferred]
    fewest: int = 0
    most: int = ARGUMENTS_MAX


class Commands:
    """Runs the commands of all Redis connections of a node."""

    def __init__(
        self,
        config: Config,
        admission: Admission,
        authentication: Authenticator,
        refusals: Refusals,
        limits: SharedLimits,
        calls: CallMetrics,
        clock: Clock,
        serving_peers: Callable[[], Set[int]],
    ) -> None:
        """`serving_peers` returns the IDs of the other nodes that seem able to serve locks."""
        self.policy, self.limits, self._refusals, self._calls = admission.policy, limits, refusals, calls
        self.settings: RedisSettings = config.redis
        self.nodes: Sequence[NodeAddress] = config.nodes
        """A reload of cluster.yml replaces `settings` and `nodes`."""
        self.arrivals = ArrivalClock(lambda: admission.replica.state.scalars.last_token)
        freshness = Freshness(admission.replica, config.timing.election_timeout_min_ms)
        self.handshake = session_commands.Handshake(authentication, admission.limits)
        self.availability = Availability(
            lambda: freshness.has_leader and not admission.is_stopping, config.timing.election_timeout_max_ms
        )
        self.sentinel = Sentinel(admission.replica.me, lambda: self.settings, lambda: self.nodes, serving_peers)
        locks = Locks(admission, freshness, clock)
        self._table = _table(
            self.handshake, LockCommands(locks, lambda: self.settings), Scans(locks), self.sentinel, self.availability
        )
        self._log = RateLimitedLog(log)
        self._fallbacks = Fallbacks()
        self._labels = {name: f"Redis.{name.decode()}" for name in self._table}

    def start(self, session: Session, name: bytes, arguments: list[bytes]) -> Reply | Deferred:
        """Returns the reply to a command, which may be an error, or the deferred part that finish() has to run.

        `name` must be in upper case.
        """
        if name in _SCRIPT_CALLS:
            self._fallbacks.note_script(session.host)
        try:
            result = self._command(session, name, len(arguments)).handler(session, arguments)
        except Exception as error:  # noqa: BLE001  # only this command fails
            return self.failed(session, name, error)
        if not isinstance(result, Deferred):
            self._calls.count(self._labels[name], OK)
        return result

    def _command(self, session: Session, name: bytes, count: int) -> Command:
        if session.caller is None and name not in _BEFORE_LOGIN:
            raise NotAuthenticated
        if session.in_transaction and name not in _IN_TRANSACTION:
            raise unsupported("a transaction")
        if (command := self._table.get(name)) is None:
            if name in _NEWER_COMMANDS:
                raise NewerCommand(f"{UNKNOWN_COMMAND} {shown(name)}")
            raise RedisError(f"unknown command {shown(name)}; {PURPOSE}", cause=Cause.UNSUPPORTED)
        if not command.fewest <= count <= command.most:
            raise RedisError(f"wrong number of arguments for '{name.decode().lower()}' command")
        if session.caller:
            self.limits.send_buffers.check(session.caller.key)
        return command

    async def finish(self, session: Session, name: bytes, deferred: Deferred) -> Reply:
        """Runs the deferred part of a command and returns its reply, which may be an error."""
        label, started = self._labels[name], monotonic()
        try:
            reply = await deferred.run()
        except asyncio.CancelledError:
            self._calls.count(label, LEFT, monotonic() - started)
            raise
        except Exception as error:  # noqa: BLE001  # only this command fails
            if isinstance(error, Refused) and error.reason in THROTTLED:
                await asyncio.sleep(LIMIT_PAUSE_S)
            return self.failed(session, name, error)
        seconds = monotonic() - started
        self._calls.count(label, NOT_DONE if reply is None or reply == 0 else OK, seconds)
        self._calls.durations[label].observe(seconds)
        return reply

    def failed(self, session: Session, name: bytes, error: Exception) -> Reply:
        """Counts and logs an error, and returns the reply for it. It ends the session if this node is at fault."""
        label = self._labels.get(name, OTHER)
        if not isinstance(error, RedisError | Refused):
            log.error("Redis command failed", method=label, exc_info=error)
            error = Refused(Reason.INTERNAL)
        drop_traceback(error)

        if isinstance(error, RedisError):
            self._calls.count(label, Reason.INVALID_ARGUMENT.name)
            reply = error
        else:
            self._calls.count(label, error.reason.name)
            self._refusals.record(error, session.peer, session.caller.identity if session.caller else "")
            reply = from_refusal(error)
            if error.reason in NODE_FAILURES:
                session.is_ending = True
                if name in _LOGINS:  # Some clients do not ask the next Sentinel after an error.
                    return NO_REPLY
            if name in _LOGINS and reply.code == "NOAUTH" and not isinstance(error, NotAuthenticated):
                reply = RedisError(reply.message, "WRONGPASS", Cause.DENIED)
        if name in _PROBES and reply.code != "WRONGPASS":
            return RedisError(reply.message, "ERR") if reply.code == "REFUSED" else reply
        if isinstance(reply, NewerCommand) and not self._fallbacks.note_refusal(session.host):
            return reply
        if reply.cause or reply.code != "NOSCRIPT":
            self._report(session, name, reply)
        return reply

    def _report(self, session: Session, name: bytes, error: RedisError) -> None:
        """Tells operators of a refused command, because many applications hide the error."""
        if error.cause:
            self._refusals.count(error.cause.counter)
        self._log.warning(
            "Redis command refused",
            command=shown(name).strip("'"),
            client=session.host,
            client_name=session.name,
            code=error.code,
            remedy=error.cause.remedy if error.cause else "Run lockd doctor.",
            detail=error.message,
        )


def _table(
    handshake: session_commands.Handshake,
    locks: LockCommands,
    scans: Scans,
    discovery: Sentinel,
    availability: Availability,
) -> dict[bytes, Command]:
    def if_serving(handler: Callable[[Session, list[bytes]], Reply], *counts: int) -> Command:
        return Command(partial(availability.if_serving, handler), *counts)

    return {
        b"SET": Command(locks.set, 2),
        b"SETNX": Command(locks.setnx, 2, 2),
        b"GET": Command(locks.get, 1, 1),
        b"EXISTS": Command(locks.exists, 1),
        b"TTL": Command(partial(locks.ttl, unit_ms=1000), 1, 1),
        b"PTTL": Command(partial(locks.ttl, unit_ms=1), 1, 1),
        b"SCAN": Command(scans.scan, 1, 5),
        b"DEL": Command(locks.delete, 1),
        b"UNLINK": Command(locks.delete, 1),
        b"EXPIRE": Command(partial(locks.expire, unit_ms=1000), 2, 2),
        b"PEXPIRE": Command(partial(locks.expire, unit_ms=1), 2, 2),
        b"EVAL": Command(locks.eval, 2),
        b"EVALSHA": Command(locks.evalsha, 2),
        b"SCRIPT": Command(locks.script, 1),
        b"AUTH": Command(handshake.auth, 1, 2),
        b"HELLO": Command(handshake.hello),
        b"CLIENT": Command(handshake.client, 1),
        b"PING": if_serving(session_commands.ping, 0, 1),
        b"ECHO": Command(session_commands.echo, 1, 1),
        b"SELECT": Command(session_commands.select, 1, 1),
        b"INFO": if_serving(session_commands.info),
        b"ROLE": if_serving(session_commands.role, 0, 0),
        b"QUIT": Command(session_commands.quit),
        b"MULTI": Command(session_commands.multi, 0, 0),
        b"EXEC": Command(partial(session_commands.end_transaction, is_exec=True), 0, 0),
        b"DISCARD": Command(partial(session_commands.end_transaction, is_exec=False), 0, 0),
        b"SENTINEL": if_serving(discovery.sentinel, 1),
        b"SUBSCRIBE": if_serving(subscriptions.subscribe, 1),
        b"PSUBSCRIBE": if_serving(partial(subscriptions.subscribe, are_patterns=True), 1),
        b"UNSUBSCRIBE": Command(subscriptions.unsubscribe),
        b"PUNSUBSCRIBE": Command(partial(subscriptions.unsubscribe, are_patterns=True)),
    }
