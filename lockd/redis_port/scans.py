"""Answers SCAN for a prefix, with which some libraries clear their locks after a crash."""

import re
import secrets
from collections import OrderedDict
from functools import partial

from lockd.redis_port import mapping
from lockd.redis_port.errors import RedisError, unsupported
from lockd.redis_port.locks import Locks
from lockd.redis_port.resp import Reply, integer
from lockd.redis_port.session import Deferred, Session

CURSORS_MAX = 1024

_PREFIX_PATTERN = re.compile(rb"[^*?\[\\]*\*")


class Scans:
    """Lists the keys that were locked through the Redis port, a page at a time."""

    def __init__(self, locks: Locks) -> None:
        self._locks = locks
        self._cursors: OrderedDict[int, str] = OrderedDict()
        """The lock name after which each of the latest scans continues. Clients expect a cursor to be a number."""

    def scan(self, session: Session, arguments: list[bytes]) -> Deferred:
        cursor = integer(arguments[0])
        options = dict(zip(map(bytes.upper, arguments[1::2]), arguments[2::2], strict=False))
        pattern = options.get(b"MATCH", b"*")
        if len(arguments) % 2 == 0 or options.keys() - {b"MATCH", b"COUNT"} or not _PREFIX_PATTERN.fullmatch(pattern):
            raise unsupported("SCAN with anything but COUNT, and MATCH with a prefix and one *,")
        if cursor and cursor not in self._cursors:
            raise RedisError("invalid cursor; a scan must stay on one node")
        prefix = mapping.name_prefix(pattern[:-1], session.database)
        return Deferred(partial(self._page, session, prefix, self._cursors[cursor] if cursor else ""))

    async def _page(self, session: Session, prefix: str, after: str) -> Reply:
        names, last = await self._locks.names(session, prefix, after)
        cursor = 0
        if last:
            cursor = 1 + secrets.randbits(48)
            self._cursors[cursor] = last
            if len(self._cursors) > CURSORS_MAX:
                self._cursors.popitem(last=False)
        return [str(cursor), [key for name in names if (key := mapping.key_of(name, session.database))]]
