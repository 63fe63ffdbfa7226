"""Lists the commands of the Redis port, and runs each with the node's authentication, limits and metrics."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import NamedTuple

import structlog

from lockd.access.admission import Admission
from lockd.access.audit import Refusals
from lockd.access.authentication import Authenticator
from lockd.access.errors import LIMIT_PAUSE_S, THROTTLED, Reason, Refused
from lockd.access.limits.shared import SharedLimits
from lockd.clock import Clock
from lockd.config import Config, NodeAddress, RedisSettings
from lockd.metrics.calls import LEFT, NOT_DONE, OK, CallMetrics
from lockd.redis_port import sentinel, session_commands
from lockd.redis_port.arrivals import ArrivalClock
from lockd.redis_port.errors import NODE_FAILURES, PURPOSE, RedisError, from_refusal, shown, unsupported
from lockd.redis_port.freshness import Freshness
from lockd.redis_port.lock_commands import LockCommands
from lockd.redis_port.locks import Locks
from lockd.redis_port.resp import ARGUMENTS_MAX, Reply
from lockd.redis_port.session import Job, Session

log = structlog.get_logger("lockd.redis")

OTHER = "Redis.other"
"""The method label of unknown commands, and of input that is not a command."""

_LOGINS = (b"AUTH", b"HELLO")
_BEFORE_LOGIN = (*_LOGINS, b"QUIT")
_IN_TRANSACTION = (b"EXEC", b"DISCARD", b"QUIT")


class Command(NamedTuple):
    """Describes a command by its handler, and by the fewest and the most arguments that it takes."""

    handler: Callable[[Session, list[bytes]], Reply | Job]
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
    ) -> None:
        self.policy, self.limits, self._refusals, self._calls = admission.policy, limits, refusals, calls
        self.settings: RedisSettings = config.redis
        self.nodes: Sequence[NodeAddress] = config.nodes
        """A reload of cluster.yml replaces `settings` and `nodes`."""
        self.arrivals = ArrivalClock(lambda: admission.replica.state.scalars.last_token)
        freshness = Freshness(admission.replica, config.timing.election_timeout_min_ms)
        self.handshake = session_commands.Handshake(authentication, admission.limits)
        self._table = _table(
            self.handshake,
            LockCommands(Locks(admission, freshness, clock), lambda: self.settings),
            sentinel.Sentinel(admission, freshness, lambda: self.settings, lambda: self.nodes),
        )
        self._labels = {name: f"Redis.{name.decode()}" for name in self._table}

    def start(self, session: Session, name: bytes, arguments: list[bytes]) -> Reply | Job:
        """Returns the reply to a command, which may be an error, or the job that finish() has to run for it.

        `name` must be in upper case.
        """
        try:
            result = self._command(session, name, len(arguments)).handler(session, arguments)
        except Exception as error:  # noqa: BLE001  # only this command fails
            return self.failed(session, name, error)
        if not isinstance(result, Job):
            self._calls.count(self._labels[name], OK)
        return result

    def _command(self, session: Session, name: bytes, count: int) -> Command:
        if session.caller is None and name not in _BEFORE_LOGIN:
            raise Refused(Reason.UNAUTHENTICATED, session_commands.NOT_AUTHENTICATED)
        if session.in_transaction and name not in _IN_TRANSACTION:
            raise unsupported("a transaction")
        if (command := self._table.get(name)) is None:
            raise RedisError(f"unknown command {shown(name)}; {PURPOSE}")
        if not command.fewest <= count <= command.most:
            raise RedisError(f"wrong number of arguments for '{name.decode().lower()}' command")
        if session.caller:
            self.limits.send_buffers.check(session.caller.key)
        return command

    async def finish(self, session: Session, name: bytes, job: Job) -> Reply:
        """Runs a command's job and returns its reply, which may be an error."""
        label, started = self._labels[name], monotonic()
        try:
            reply = await job.run()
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

    def failed(self, session: Session, name: bytes, error: Exception) -> RedisError:
        """Counts and audits an error, and returns the reply for it. It ends the session if this node is at fault."""
        label = self._labels.get(name, OTHER)
        if isinstance(error, RedisError):
            self._calls.count(label, Reason.INVALID_ARGUMENT.name)
            return error
        if not isinstance(error, Refused):
            log.error("Redis command failed", method=label, exc_info=error)
            error = Refused(Reason.INTERNAL)
        self._calls.count(label, error.reason.name)
        self._refusals.record(error, session.peer, session.caller.identity if session.caller else "")
        if error.reason in NODE_FAILURES:
            session.is_ending = True
        is_login = name in _LOGINS and str(error) != session_commands.NOT_AUTHENTICATED
        if is_login and error.reason is Reason.UNAUTHENTICATED:
            return RedisError(str(error), "WRONGPASS")
        return from_refusal(error)


def _table(
    handshake: session_commands.Handshake, locks: LockCommands, discovery: sentinel.Sentinel
) -> dict[bytes, Command]:
    return {
        b"SET": Command(locks.set, 2),
        b"SETNX": Command(locks.setnx, 2, 2),
        b"GET": Command(locks.get, 1, 1),
        b"EXISTS": Command(locks.exists, 1),
        b"TTL": Command(partial(locks.ttl, unit_ms=1000), 1, 1),
        b"PTTL": Command(partial(locks.ttl, unit_ms=1), 1, 1),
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
        b"PING": Command(session_commands.ping, 0, 1),
        b"ECHO": Command(session_commands.echo, 1, 1),
        b"SELECT": Command(session_commands.select, 1, 1),
        b"INFO": Command(session_commands.info),
        b"ROLE": Command(session_commands.role, 0, 0),
        b"QUIT": Command(session_commands.quit),
        b"MULTI": Command(session_commands.multi, 0, 0),
        b"EXEC": Command(partial(session_commands.end_transaction, is_exec=True), 0, 0),
        b"DISCARD": Command(partial(session_commands.end_transaction, is_exec=False), 0, 0),
        b"SENTINEL": Command(discovery.sentinel, 1),
        b"SUBSCRIBE": Command(sentinel.subscribe, 1),
        b"UNSUBSCRIBE": Command(sentinel.unsubscribe),
    }
