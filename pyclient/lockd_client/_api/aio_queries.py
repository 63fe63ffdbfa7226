"""Defines the methods of the client for asyncio that read the state of the cluster."""

import math
import random
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from lockd_client._async.transport import AioTransport
from lockd_client._async.watch import stream_events
from lockd_client._config.endpoints import parse_endpoint
from lockd_client._engine.endpoint_picker import EndpointPicker
from lockd_client._engine.watch_cursor import WatchCursor
from lockd_client._rpc import calls, explain, listings
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.status import ask_status
from lockd_client.clock import now
from lockd_client.cluster import Status
from lockd_client.explanations import Explanation
from lockd_client.values import Event, Holder, LockInfo, Mode, TokenCheck, Waiter

if TYPE_CHECKING:  # These are imported on first use, so that programs which only take locks start faster.
    from lockd_client.history import History
    from lockd_client.reports import Report


class _Queries:
    """A base class of the client that adds the methods which change nothing. The client sets the attributes."""

    _transport: AioTransport
    _credentials: Credentials
    _endpoints: tuple[str, ...]
    _timeout: float

    async def is_locked(self, name: str) -> bool:
        """Return whether anyone holds the lock.

        Args:
            name: The name of the lock.
        """
        return await self._transport.ask(calls.is_locked(name))

    async def holders(self, name: str) -> tuple[Holder, ...]:
        """Return all current holders of the lock.

        A tree lock that covers the name, such as a freeze, is listed under that name too, with its prefix in `tree`.
        Releasing its token ends the whole tree lock.

        Args:
            name: The name of the lock.
        """
        return await self._transport.run(listings.holders(name))

    async def get(self, name: str, *, limit: int | None = 100) -> LockInfo:
        """Return the holders and waiters of a lock.

        Args:
            name: The name of the lock.
            limit: The maximum number of holders, and of waiters, to return (1 to 1000). With None, all are fetched in
                pages, between which the lock can change.
        """
        if limit is None:
            return await self._transport.run(listings.whole_lock(name))
        return await self._transport.ask(calls.get(name, limit))

    async def explain(self, name: str) -> Explanation:
        """Return why a lock is not free, including the locks that its holders are waiting for.

        This searches the waits of the whole cluster, so use it for diagnosis and not in a hot path.

        Args:
            name: The name of the lock.
        """
        return await self._transport.run(explain.explain(name))

    async def history(
        self, name: str = "", *, prefix: str = "", limit: int = 100, since: float = 0, until: float = math.inf
    ) -> "History":
        """Return the recent holds of a lock, with their owners, times and the reasons why they ended.

        Args:
            name: The name of the lock.
            prefix: Include all locks whose names begin with this, instead of one named lock.
            limit: The maximum number of entries to return.
            since: Omit entries that ended before this Unix time.
            until: Omit entries that began after this Unix time.
        """
        from lockd_client import history

        return await self._transport.run(history.read(name, prefix, limit, since, until))

    async def report(self, prefix: str = "", *, since: float = 0, until: float = math.inf, limit: int = 10) -> "Report":
        """Return a report on which locks were waited for during a period, and who was in the way.

        Args:
            prefix: Include only locks whose names begin with this.
            since: The start of the period, as a Unix time. By default, it is 24 hours before the end.
            until: The end of the period, as a Unix time. By default, it is now.
            limit: The maximum length of each list in the report, up to 100.
        """
        from lockd_client import reports

        return await self._transport.ask(reports.report(prefix, since, until, limit))

    async def check_token(self, name: str, token: int) -> TokenCheck:
        """Return an answer that is true if the lock is currently held with this fencing token.

        Args:
            name: The name of the lock.
            token: The fencing token to check.
        """
        return await self._transport.ask(calls.check_token(name, token))

    async def list(self, prefix: str = "", owner: str = "", *, mode: Mode | None = None) -> AsyncIterator[Holder]:
        """Yield the current holds, sorted by name.

        Holds are fetched in pages as you iterate, up to one page ahead. Each page is consistent, but locks can change
        between pages.

        Args:
            prefix: Include only locks whose names begin with this.
            owner: Include only this owner. By default, all owners are included.
            mode: Include only this mode. By default, both modes are included.
        """
        pages = listings.Pages(prefix, owner, mode, waiters=False)
        while pages.has_more:
            page = await self._transport.run(pages.read())
            for holder in page.holders:
                yield holder

    async def waiters(self, prefix: str = "", owner: str = "", *, mode: Mode | None = None) -> AsyncIterator[Waiter]:
        """Yield the current waiters. The waiters for each lock are in queue order.

        Args:
            prefix: Include only locks whose names begin with this.
            owner: Include only this owner. By default, all owners are included.
            mode: Include only this mode. By default, both modes are included.
        """
        pages = listings.Pages(prefix, owner, mode, waiters=True)
        while pages.has_more:
            page = await self._transport.run(pages.read())
            for waiter in page.waiters:
                yield waiter

    async def status(self, endpoint: str | None = None) -> Status:
        """Return one node's view of itself and the cluster.

        Args:
            endpoint: The node to ask, without retries. By default, the client asks the node it is connected to.
        """
        if endpoint is not None:
            endpoint = parse_endpoint(endpoint)
            self._credentials.check(endpoint)
        return await self._transport.ask(ask_status(endpoint or ""))

    def watch(self, prefix: str = "", from_revision: int = 0) -> AsyncIterator[Event]:
        """Yield lock events as they happen, indefinitely.

        If a connection or a node fails, the watch resumes on another node without gaps or duplicates. It fails if no
        node can be reached within the client's timeout.

        Args:
            prefix: Include only locks whose names begin with this.
            from_revision: This cluster's revision of the first event to yield. With 0, the watch starts now.

        Raises:
            Compacted: The node no longer has the events from that revision.
        """
        cursor = WatchCursor(
            prefix, from_revision, EndpointPicker(self._endpoints, random.random), self._timeout, now()
        )
        cursor.request()
        return stream_events(self._transport, cursor, self)
