"""Connects the scheduler to the cluster, and gives its runs and their jobs the same settings."""

import os
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager

from lockd_client import (
    AsyncLockdClient,
    LockdError,
    OutcomeUnknown,
    PeriodicJob,
    PermissionDenied,
    RequestTooOld,
    Unauthenticated,
    Unavailable,
)
from lockd_client._rpc import runs

_PATH_VARIABLES = ("LOCKD_CONFIG", "LOCKD_TOKEN_FILE", "LOCKD_CACERT", "LOCKD_CERT", "LOCKD_KEY")

_EXPLANATIONS: dict[type[LockdError], str] = {
    Unavailable: "No node responded in time. Check that lockd is running (`lockd status`), and that --endpoint, "
    "LOCKD_ENDPOINTS or client.toml lists its nodes.",
    OutcomeUnknown: "No response arrived. Check the cluster with `lockd status`.",
    RequestTooOld: "The request reached the cluster too late.",
    PermissionDenied: "Permission denied. Use an access token with the required role and prefixes, or create one with "
    "`lockd token create`.",
    Unauthenticated: "Authentication failed. Check the access token (--token-file, LOCKD_TOKEN, LOCKD_TOKEN_FILE or "
    "client.toml) or the client certificate (--cert and --key).",
}
"""Replacements for the client's own explanations, which give advice about Python arguments."""


def describe_error(error: LockdError) -> str:
    """Describes an error of the client for the scheduler's log."""
    explanation = _EXPLANATIONS.get(type(error))
    if explanation is None or error.reason == "NO_LEADER":
        return str(error)
    tried = f" Tried {', '.join(error.endpoints)}." if error.endpoints else ""
    cause = f" Last error: {error.last_error}" if error.last_error else ""
    return explanation + tried + cause


async def known_jobs(client: AsyncLockdClient, names: Sequence[str]) -> list[PeriodicJob]:
    """Returns the cluster's jobs that have these names, or raises its refusal of a name that the caller cannot use.

    Names are read together if one prefix of the access token covers them. The cluster checks only the names that a call
    mentions, so the longest name is read alone, and so is each that the token does not cover.
    """
    allowed = (await client.status()).prefixes or ("",)
    longest = max(names, key=lambda name: len(name.encode()), default="")
    groups = defaultdict[str, list[str]](list)
    for name in names:
        groups[name if name == longest else next(filter(name.startswith, allowed), name)].append(name)
    found = []
    for group in groups.values():
        found += await client._transport.run(runs.jobs_named(group))  # noqa: SLF001 - this call is not public
    return found


class Connection:
    """Shares one client among all that need the cluster at the same time.

    The client is closed when nobody needs it, so an idle scheduler has no connection, and the next one reads its
    settings afresh. `read_options` returns the connection options of the command line as environment variables.
    """

    def __init__(self, read_options: Callable[[], Mapping[str, str]]) -> None:
        self._read_options = read_options
        self.environment = dict(os.environ)
        """The environment for runs. Its connection settings work in any directory."""
        self._client: AsyncLockdClient | None = None
        self._users = 0

    @asynccontextmanager
    async def client(self) -> AsyncIterator[AsyncLockdClient]:
        """Yields the client. It raises InvalidArgument if the settings are invalid."""
        if self._client is None:
            self._apply_options()
            self._client = AsyncLockdClient()
            self._client._transport.blocking.use_in_command()  # noqa: SLF001 - this is only for our own commands
        client = self._client
        self._users += 1
        try:
            yield client
        finally:
            self._users -= 1
            if not self._users:
                self._client = None
                await client.close()

    def _apply_options(self) -> None:
        settings = self.environment | dict(self._read_options())
        for name, value in settings.items():
            if value and name in _PATH_VARIABLES:
                settings[name] = os.path.abspath(os.path.expanduser(value))
        os.environ.update({name: value for name, value in settings.items() if os.environ.get(name) != value})
        self.environment = settings
