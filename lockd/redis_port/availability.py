"""Decides when a node has been without a leader for so long that its Redis clients should move to another."""

import asyncio
from collections.abc import Callable

from lockd.redis_port.resp import NO_REPLY, Reply
from lockd.redis_port.session import Deferred, Session

CHECK_S = 0.1

ELECTION_WAIT_S = 2.0
"""A node gives an election at least this long, so that its clients ride out a change of leader."""


class Availability:
    """Makes a node without a leader look like a dead Redis. Many clients move on only after a connection error."""

    def __init__(self, is_serving: Callable[[], bool], election_timeout_max_ms: int) -> None:
        """`is_serving` returns whether the node can reach a leader at this moment."""
        self.is_serving = is_serving
        self._checks_max = round(max(ELECTION_WAIT_S, 2 * election_timeout_max_ms / 1000) / CHECK_S)
        self._failed_checks = 0
        """Checks are counted instead of time, so that a pause of the node itself does not count."""

    @property
    def is_down(self) -> bool:
        return self._failed_checks >= self._checks_max and not self.is_serving()

    def check(self) -> bool:
        """Returns True if the node has just gone down. Call this every CHECK_S."""
        self._failed_checks = 0 if self.is_serving() else self._failed_checks + 1
        return self._failed_checks == self._checks_max

    def if_serving(
        self, handler: Callable[[Session, list[bytes]], Reply], session: Session, arguments: list[bytes]
    ) -> Reply | Deferred:
        """Answers a command by which clients judge a server, or closes the connection if there is no leader."""

        async def after_election() -> Reply:
            while not self.is_serving():
                if self.is_down or session.is_ending:
                    session.is_ending = True
                    return NO_REPLY
                await asyncio.sleep(CHECK_S / 2)
            return handler(session, arguments)

        return handler(session, arguments) if self.is_serving() else Deferred(after_election)
