"""Answers the Redis commands that set up or describe a connection. The functions take the arguments after the name."""

import re
from contextlib import suppress
from functools import partial

from lockd import __version__
from lockd.access.redis_refusals import Cause
from lockd.config import Limits, address
from lockd.redis_port.errors import NotAuthenticated, RedisError, shown, unsupported
from lockd.redis_port.mapping import with_room_for_drift
from lockd.redis_port.resp import OK, Reply, Status, integer
from lockd.redis_port.session import Deferred, Session
from lockd.serving.caller import Caller
from lockd.serving.errors import Refused
from lockd.serving.identity import SCHEME, Authenticator

REDIS_VERSION = "7.0.0"
"""Clients choose their commands by this version. It has RESP3, and none of the newer conditional commands."""

DATABASES = 1024


_CLIENT_NAME = re.compile(rb"[!-~]*")

_INFO: dict[str, dict[str, str | int]] = {
    "Server": {
        "redis_version": REDIS_VERSION,
        "redis_mode": "standalone",
        "arch_bits": 64,
        "lockd_version": __version__,
    },
    "Persistence": {"loading": 0},
    "Replication": {"role": "master", "connected_slaves": 0},
    "Cluster": {"cluster_enabled": 0},
}


class Handshake:
    """Authenticates connections and names them."""

    def __init__(self, authentication: Authenticator, limits: Limits) -> None:
        self._authentication, self._limits = authentication, with_room_for_drift(limits)

    async def identify(self, session: Session) -> None:
        """Authenticates a new connection if it needs no access token."""
        with suppress(Refused):
            await self._authenticate(session, b"")

    async def _authenticate(self, session: Session, secret: bytes) -> Reply:
        authorization = [SCHEME + secret.decode(errors="replace")] if secret else []
        identity = await self._authentication.identity(authorization, session.certificate)
        session.caller = Caller(session.peer, None, identity.name, identity.credential, self._limits)
        return OK

    def auth(self, session: Session, arguments: list[bytes]) -> Deferred:
        """Takes the password as an access token. The token names its identity, so a user name is ignored."""
        return Deferred(partial(self._authenticate, session, arguments[-1]))

    def hello(self, session: Session, arguments: list[bytes]) -> Deferred:
        protocol = integer(arguments[0]) if arguments else session.protocol
        if protocol not in (2, 3):
            raise RedisError("unsupported protocol version", "NOPROTO")
        secret, name, options = None, session.name, arguments[1:]
        while options:
            match [options[0].upper(), *options[1:]]:
                case [b"AUTH", _, password, *rest]:
                    secret, options = password, rest
                case [b"SETNAME", given, *rest]:
                    name, options = self._checked_name(given), rest
                case _:
                    raise RedisError("syntax error in an option of HELLO")

        async def run() -> Reply:
            if secret is not None:
                await self._authenticate(session, secret)
            if session.caller is None:
                raise NotAuthenticated
            session.protocol, session.name = protocol, name
            about: dict[str, Reply] = {"server": "redis", "version": REDIS_VERSION, "proto": protocol, "id": session.id}
            return about | {"mode": "standalone", "role": "master", "modules": []}

        return Deferred(run)

    def client(self, session: Session, arguments: list[bytes]) -> Reply:
        match [arguments[0].upper(), *arguments[1:]]:
            case [b"SETNAME", name]:
                session.name = self._checked_name(name)
                return OK
            case [b"GETNAME"]:
                return session.name or None
            case [b"ID"]:
                return session.id
            case [b"SETINFO", _, _]:
                return OK
            case [b"LIST" | b"INFO"]:  # Other connections may belong to other identities.
                addresses = f"addr={session.address} laddr={address(*session.local_address)}"
                return (
                    f"id={session.id} {addresses} name={session.name} db={session.database} resp={session.protocol}\n"
                )
        raise unsupported(f"this form of CLIENT {shown(arguments[0])}")

    def _checked_name(self, name: bytes) -> str:
        if not _CLIENT_NAME.fullmatch(name):
            raise RedisError("Client names cannot contain spaces, newlines or special characters.")
        if len(name) > self._limits.owner_bytes:
            raise RedisError(f"the client name has {len(name)} bytes; the limit is {self._limits.owner_bytes}")
        return name.decode()


def ping(session: Session, arguments: list[bytes]) -> Reply:
    if session.subscriptions and session.protocol == 2:
        return ["pong", arguments[0] if arguments else b""]
    return arguments[0] if arguments else Status("PONG")


def echo(_session: Session, arguments: list[bytes]) -> Reply:
    return arguments[0]


def select(session: Session, arguments: list[bytes]) -> Reply:
    database = integer(arguments[0])
    if not 0 <= database < DATABASES:
        raise RedisError(f"DB index is out of range; it must be 0 to {DATABASES - 1}")
    session.database = database
    return OK


def info(_session: Session, arguments: list[bytes]) -> Reply:
    wanted = {argument.lower() for argument in arguments}
    is_all = not wanted or wanted & {b"all", b"default", b"everything"}
    return "\r\n".join(
        f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        for title, fields in _INFO.items()
        if is_all or title.lower().encode() in wanted
    )


def role(_session: Session, _arguments: list[bytes]) -> Reply:
    return ["master", 0, []]


def quit(session: Session, _arguments: list[bytes]) -> Reply:
    session.is_ending = True
    return OK


def multi(session: Session, _arguments: list[bytes]) -> Reply:
    """Begins a transaction in which every command fails. If MULTI itself failed, a pipeline's commands would run."""
    session.in_transaction = True
    return OK


def end_transaction(session: Session, _arguments: list[bytes], *, is_exec: bool) -> Reply:
    if not session.in_transaction:
        raise RedisError(f"{'EXEC' if is_exec else 'DISCARD'} without MULTI")
    session.in_transaction = False
    if is_exec:
        raise RedisError(
            "Transaction discarded because lockd does not support transactions", "EXECABORT", Cause.UNSUPPORTED
        )
    return OK
