"""Keeps the client's HTTP/2 headers out of the program's log.

At level DEBUG, `hpack` logs every header that it encodes or decodes. That would reveal the access token, and let a
blocked logging handler delay renewals. What it logs for other libraries is not affected.
"""

import logging
from contextvars import ContextVar

_is_muted = ContextVar("lockd_header_logs_are_muted", default=False)


class _Muting(logging.Filter):
    """A logging filter that drops the records which are logged within its `with` block."""

    def __enter__(self) -> None:
        _is_muted.set(True)

    def __exit__(self, *_: object) -> None:
        _is_muted.set(False)

    def filter(self, record: logging.LogRecord) -> bool:
        return not _is_muted.get()


muted_header_logs = _Muting()
logging.getLogger("hpack.hpack").addFilter(muted_header_logs)
logging.getLogger("hpack.table").addFilter(muted_header_logs)
