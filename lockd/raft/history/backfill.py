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
from lockd.raft.history.view import HistoryView
from lockd.raft.ports import Link
from lockd.raft.snapshot import pack_records, unpack_records

log = structlog.get_logger("lockd.raft.history.inheriting")

HISTORY_ID = b"history"
"""A node sends this in place of a snapshot's SHA-256 to request the history."""

RECORDS_PER_CHUNK = 500


async def export(history: History) -> AsyncIterator[bytes]:
    """Yields this node's history for a peer in checksummed chunks: first the head, then all other records."""
    with HistoryView(history) as view:
        yield _encode_chunk([(HEAD, view.head.encoded())])
        records = (record for table in (WALL, SIZES, WAITS, TIMES, ROWS) for record in view.scan(table))
        while chunk := await history.offload(partial(_next_chunk, records)):
            yield chunk


def _next_chunk(records: Iterator[tuple[bytes, bytes]]) -> bytes:
    chunk = list(islice(records, RECORDS_PER_CHUNK))
    return _encode_chunk(chunk) if chunk else b""


def _encode_chunk(records: list[tuple[bytes, bytes]]) -> bytes:
    data = pack_records(records)
    return crc32(data).to_bytes(4, "big") + data


def _decode_chunk(chunk: bytes) -> dict[bytes, bytes]:
    if crc32(chunk[4:]) != int.from_bytes(chunk[:4], "big"):
        raise CodecError("a chunk of the history does not match its checksum")
    return dict(unpack_records(chunk[4:]))


async def backfill(history: History, link: Link, peer: int) -> AsyncIterator[bool]:
    """Copies a peer's history, yielding True after each chunk so that the caller can write it.

    Yields False and stops if the peer is too far behind to fill the gap. Raises LinkError or CodecError.
    """
    head: Head | None = None
    async for chunk in link.fetch(peer, HISTORY_ID, 0):
        records = _decode_chunk(chunk)
        if head is None:
            head = _decode_head(records)
            if head.revision + 1 < history.head.begin:
                yield False
                return
            if head.begin >= history.head.begin:
                return
            continue
        if not all(key.startswith((WALL, SIZES, WAITS, TIMES, ROWS)) for key in records):
            raise CodecError("a record does not belong to the history")
        history.put(dict(records), history.head)
        yield True
    own = history.head
    if head is not None and head.revision + 1 >= own.begin:  # unless another snapshot was installed meanwhile
        merged = own._replace(
            begin=head.begin,
            begin_ms=head.begin_ms,
            thinned=0,  # some windows may have been thinned while rows were missing
            unthinned_from=max(own.unthinned_from, head.unthinned_from),
        )
        history.put({}, merged)
        log.info("history fetched", peer=peer, since_revision=head.begin)


def _decode_head(records: dict[bytes, bytes]) -> Head:
    try:
        return Head.decoded(records[HEAD])
    except (KeyError, struct.error) as error:
        raise CodecError(f"the history does not begin with its head: {error}") from error
