"""Fetches the part of the history that a node missed because it installed a snapshot.

The node downloads a peer's whole history over a snapshot connection. Rows are identical on all nodes, so writing one
again does no harm. A peer that keeps no history refuses the request like one for an unknown snapshot.
"""

import struct
from binascii import crc32
from collections.abc import AsyncIterator, Iterator
from functools import partial
from itertools import islice

import structlog

from lockd.raft.errors import CodecError
from lockd.raft.history.recorder import History
from lockd.raft.history.records import HEAD, ROWS, SIZES, TIMES, WAITS, WALL, Head
from lockd.raft.history.view import Picture
from lockd.raft.ports import Link
from lockd.raft.snapshot import framed, unframed

log = structlog.get_logger("lockd.raft.history.inheriting")

ASKED_FOR = b"history"
"""A node sends this in place of a snapshot's SHA-256 to request the history."""

RECORDS_A_PART = 500


async def handed_on(history: History) -> AsyncIterator[bytes]:
    """Yields this node's history for a peer in checksummed chunks: first the head, then all other records."""
    with Picture(history) as picture:
        yield _sealed([(HEAD, picture.head.encoded())])
        records = (record for table in (WALL, SIZES, WAITS, TIMES, ROWS) for record in picture.scan(table))
        while part := await history.offload(partial(_next, records)):
            assert isinstance(part, bytes)
            yield part


def _next(records: Iterator[tuple[bytes, bytes]]) -> bytes:
    part = list(islice(records, RECORDS_A_PART))
    return _sealed(part) if part else b""


def _sealed(records: list[tuple[bytes, bytes]]) -> bytes:
    data = framed(records)
    return crc32(data).to_bytes(4, "big") + data


def _unsealed(part: bytes) -> dict[bytes, bytes]:
    if crc32(part[4:]) != int.from_bytes(part[:4], "big"):
        raise CodecError("a part of the history does not match its checksum")
    return dict(unframed(part[4:]))


async def inherit(history: History, link: Link, peer: int) -> AsyncIterator[bool]:
    """Copies a peer's history, yielding True after each chunk so that the caller can write it.

    Yields False and stops if the peer is too far behind to fill the gap. Raises LinkError or CodecError.
    """
    head: Head | None = None
    async for part in link.fetch(peer, ASKED_FOR, 0):
        records = _unsealed(part)
        if head is None:
            head = _head(records)
            if head.revision + 1 < history.head.begin:
                yield False
                return
            if head.begin >= history.head.begin:
                return
            continue
        if not all(key.startswith((WALL, SIZES, WAITS, TIMES, ROWS)) for key in records):
            raise CodecError("a record that is not of the history")
        history.put(dict(records), history.head)
        yield True
    mine = history.head
    if head is not None and head.revision + 1 >= mine.begin:  # unless another snapshot was installed meanwhile
        inherited = mine._replace(
            begin=head.begin,
            begin_ms=head.begin_ms,
            thinned=0,  # some windows may have been thinned while rows were missing
            whole=max(mine.whole, head.whole),
        )
        history.put({}, inherited)
        log.info("history fetched", peer=peer, since_revision=head.begin)


def _head(records: dict[bytes, bytes]) -> Head:
    try:
        return Head.decoded(records[HEAD])
    except (KeyError, struct.error) as error:
        raise CodecError(f"the history begins without its head: {error}") from error
