"""Authenticates and authorizes the callers of a workflow service, by passing each caller's access token to lockd.

The cluster's tokens, roles and prefixes therefore apply here too, and there is no second list of users.
"""

import asyncio
import hashlib
import time
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

import structlog

from lockd.machine.commands import Role
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.identity import Certificate, Grant, Identity, secret_of
from lockd.workflows.serving.nodes import LockdNodes
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd_client.errors import InvalidArgument
from lockd_client.proto import lockd_pb2 as pb

CACHE_S = 10.0
"""A verified access token is cached for this many seconds, so a revoked one stays valid for that long."""

OUTAGE_CACHE_S = 300.0
"""While lockd is unreachable, a cached access token is accepted for this many seconds after its last verification."""

CACHED_MAX = 1000

VERIFYING_MAX = 16
"""At most this many access tokens are verified at a time."""

ASK_INTERVAL_S = 5.0
"""A cluster without authentication is asked this often whether it has got some."""

FIRST_ASK_INTERVAL_S = 0.5
"""The interval until the first answer, which the service's readiness waits for."""

_EVERYTHING = Grant("", Role.ADMIN, ())

log = structlog.get_logger("lockd.workflows")


class Callers:
    """Enforces the role and the prefixes of each caller. This base class requires no tokens, and allows everything."""

    requires_tokens = False
    can_admit = True
    """False while it is unknown whether callers need tokens."""

    def start(self) -> None: ...

    async def identity(self, _authorization: Sequence[str], _certificate: Certificate | None) -> Identity:
        return Identity()

    def role(self, caller: Caller) -> Role:
        """Returns the role of the caller's access token. Raises Refused if the token is no longer cached."""
        return self._grant(caller).role

    def check(self, caller: Caller, role: Role, names: Iterable[str] = ()) -> None:
        """Raises Refused unless the caller has at least this role, and its prefixes cover all of the lock names."""
        grant = self._grant(caller)
        if grant.role.value < role.value:
            what = f"{grant.name} has the role {grant.role.name.lower()}; this requires {role.name.lower()}"
            raise Refused(Reason.PERMISSION_DENIED, what, required_role=role.name.lower())
        for name in names:
            if not grant.covers(name):
                what = f"{name} is outside of the prefixes of {grant.name}: {', '.join(grant.prefixes)}"
                raise Refused(Reason.PERMISSION_DENIED, what)

    def covers(self, caller: Caller, names: Iterable[str]) -> bool:
        """Returns whether the caller's prefixes cover all of the lock names. Raises Refused for an unknown caller."""
        return all(map(self._grant(caller).covers, names))

    def prefixes(self, caller: Caller) -> tuple[str, ...]:
        """Returns the prefixes of the caller's token. A token without any may use every name. Raises Refused."""
        return tuple(self._grant(caller).prefixes)

    async def close(self) -> None: ...

    def _grant(self, caller: Caller) -> Grant:
        return _EVERYTHING


class _CacheEntry(NamedTuple):
    grant: Grant
    at: float


class TokenAuth(Callers):
    """Requires an access token of the lockd cluster from each caller, and enforces its role and prefixes."""

    requires_tokens = True

    def __init__(self, lockd: LockdSettings) -> None:
        """Prepares the connections to lockd. Raises InvalidArgument if the settings are invalid."""
        self._nodes = LockdNodes(lockd)
        if self.requires_tokens and self._nodes.exposure:
            raise InvalidArgument(self._nodes.exposure)
        self._cache: OrderedDict[str, _CacheEntry] = OrderedDict()
        """The verified tokens by their hash, with the most recently verified one last."""
        self._slots = asyncio.Semaphore(VERIFYING_MAX)

    async def identity(self, authorization: Sequence[str], _certificate: Certificate | None) -> Identity:
        """Returns the identity of the caller's access token. Raises Refused if it is missing or cannot be verified."""
        secret = secret_of(authorization)
        if not secret:
            raise Refused(
                Reason.UNAUTHENTICATED,
                "the call has no token: send a lockd access token in the header, authorization: Bearer TOKEN "
                "(LOCKD_TOKEN, --token-file)",
            )
        credential = hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()
        cached = self._cache.get(credential)
        if cached is None or time.monotonic() - cached.at > CACHE_S:
            cached = await self._verify(secret, credential, cached)
        return Identity(cached.grant.name, credential)

    async def close(self) -> None:
        await self._nodes.close()

    def _grant(self, caller: Caller) -> Grant:
        cached = self._cache.get(caller.credential)
        if cached is None:
            raise Refused(Reason.UNAUTHENTICATED, "the caller's access token is no longer valid here")
        return cached.grant

    async def _verify(self, secret: str, credential: str, cached: _CacheEntry | None) -> _CacheEntry:
        """Verifies a token with lockd and caches the result. Raises Refused.

        During an outage of lockd, a recent cache entry is returned instead.
        """
        try:
            async with self._slots:
                grant = _grant_from(await self._nodes.status(secret))
        except Refused as refused:
            if refused.reason is Reason.OUTAGE and cached is not None and time.monotonic() - cached.at < OUTAGE_CACHE_S:
                return cached
            self._cache.pop(credential, None)
            raise
        found = self._cache[credential] = _CacheEntry(grant, time.monotonic())
        self._cache.move_to_end(credential)
        if len(self._cache) > CACHED_MAX:
            self._cache.popitem(last=False)
        return found


class ClusterAuth(TokenAuth):
    """Requires access tokens from the moment at which the cluster is seen to. It admits nobody until lockd answers."""

    requires_tokens = False
    can_admit = False

    def __init__(self, lockd: LockdSettings) -> None:
        super().__init__(lockd)
        self._watch: asyncio.Future[None] | None = None

    def start(self) -> None:
        self._watch = asyncio.ensure_future(self._keep_asking())

    async def identity(self, authorization: Sequence[str], _certificate: Certificate | None) -> Identity:
        """Returns the caller's identity. Raises Refused as TokenAuth does, or if lockd has yet to answer."""
        if not self.can_admit:
            await self._ask()
        return await super().identity(authorization, None) if self.requires_tokens else Identity()

    async def close(self) -> None:
        if self._watch:
            self._watch.cancel()
            await asyncio.wait([self._watch])
        await super().close()

    def _grant(self, caller: Caller) -> Grant:
        return super()._grant(caller) if self.requires_tokens else _EVERYTHING

    async def _keep_asking(self) -> None:
        while not self.requires_tokens:
            with suppress(Refused):
                await self._ask()
            await asyncio.sleep(ASK_INTERVAL_S if self.can_admit else FIRST_ASK_INTERVAL_S)

    async def _ask(self) -> None:
        if await self._nodes.requires_tokens() and not self.requires_tokens:
            log.info("callers need access tokens, because the cluster requires them")
            self.requires_tokens = True
        self.can_admit = True


def _grant_from(status: pb.StatusResponse) -> Grant:
    """Extracts the caller's grant from a Status response. Raises Refused if the cluster has no authentication."""
    if not status.identity:
        raise Refused(
            Reason.UNAUTHENTICATED,
            "lockd has no authentication, so it cannot verify tokens: add an auth section to its cluster.yml, or "
            "restart this service if that section was removed on purpose",
        )
    return Grant(status.identity, Role(status.caller_role), tuple(status.prefixes))


def callers_of(requires_tokens: bool | None, common: CommonSettings) -> Callers:
    """Returns the authentication that ListenSettings.requires_tokens selects. Raises InvalidArgument."""
    if requires_tokens is None:
        return ClusterAuth(common.lockd)
    return TokenAuth(common.lockd) if requires_tokens else Callers()
