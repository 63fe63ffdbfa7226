"""Lists rows in the tables that are in time order, and accounts for their size."""

from msgspec import Struct

from lockd.history.records import (
    LENGTH_CLASSES,
    MINUTE_MS,
    Block,
    Brief,
    Changes,
    Row,
    decode_row,
    encode,
    notable_key,
    number_key,
)
from lockd.history.summary import Summary
from lockd.machine.commands import Want
from lockd.machine.outcomes import EventKind, Refused
from lockd.raft.ports import Store

BLOCK_BYTES = 16 * 1024
"""A block is full when its rows take this many bytes. Until then, it is written again whenever it has grown."""

OPEN_REFUSALS_MAX = 10_000
"""The most rows of refusals that are kept in memory, so that further attempts can be added to them."""


class _OpenBlock(Struct, gc=False, eq=False):
    part: str
    is_inherited: bool
    briefs: list[Brief]
    row_bytes: int = 0
    written: Block | None = None


class _OpenRefusals(Struct, gc=False, eq=False):
    row: Row
    written_key: bytes = b""


class Filing:
    """Adds rows to NOTABLE and BLOCKS. Blocks and rows of refusals grow in memory until encode_open() is called."""

    def __init__(self, summary: Summary, parts_max: int) -> None:
        self._summary, self._parts_max = summary, parts_max
        self.records: Changes = {}
        """All of the history's changes for the next write."""
        self._blocks: dict[tuple[str, int, bool], _OpenBlock] = {}
        self._refusals: dict[object, _OpenRefusals] = {}
        self._changed: dict[_OpenBlock | _OpenRefusals, None] = {}

    def add_notable(self, row: Row) -> None:
        """Adds a row whose `size` so far counts its records in other tables."""
        summary, key = self._summary, row.key
        row.size += len(key) + len(encode(row))
        self.records[key] = encode(row)
        summary.notable_bytes += row.size
        part = summary.parts[summary.part_of(row.wants[0].name, self._parts_max)]
        part.newest_ms = max(part.newest_ms, row.ended_ms)

    def add_routine(self, wants: tuple[Want, ...], revision: int, began_ms: int, ended_ms: int, size: int) -> None:
        """Adds a hold whose records in ROWS take `size` bytes."""
        names: tuple[str, ...] = (wants[0].name,)
        part = self._summary.part_of(names[0], self._parts_max)
        if len(wants) > 1:
            names = tuple([name for name, _ in wants])
            if not (part and all(name.startswith(part) for name in names)):
                part = ""
                for name in names:
                    self._summary.note_other(name)
        key = part, ended_ms // MINUTE_MS, revision <= self._summary.inherited_revision
        block = self._blocks.get(key)
        if block is None or block.row_bytes >= BLOCK_BYTES:
            block = self._blocks[key] = _OpenBlock(part, key[2], [])
        block.briefs.append(Brief(revision, began_ms, ended_ms, names))
        block.row_bytes += size
        self._changed[block] = None

    def add_refusal(self, refused: Refused, clock_ms: int) -> None:
        request = refused.request
        key = clock_ms // MINUTE_MS, request.wants, request.key.caller, refused.blockers
        refusals = self._refusals.get(key)
        if refusals is None:
            labels = request.owner, request.key.caller, request.reason
            row = Row(
                request.wants, 0, clock_ms, clock_ms, clock_ms, EventKind.LEFT, *labels, blockers=refused.blockers
            )
            refusals = self._refusals[key] = _OpenRefusals(row)
        refusals.row.attempts += 1
        refusals.row.ended_ms = clock_ms
        self._changed[refusals] = None

    def reopen_refusals(self, store: Store, clock_ms: int) -> None:
        """Loads the refusals that ended at this time, because a new row in the same millisecond would replace them."""
        for length_class in range(len(LENGTH_CLASSES)):
            for key, data in store.scan(notable_key(length_class, clock_ms)):
                if (row := decode_row(data)).attempts:
                    self._refusals[clock_ms // MINUTE_MS, row.wants, row.identity, row.blockers] = _OpenRefusals(
                        row, key
                    )

    def encode_open(self, clock_ms: int) -> None:
        """Adds the records of the blocks and refusals that have changed, and forgets those that cannot grow."""
        for changed in self._changed:
            if isinstance(changed, _OpenBlock):
                self._encode_block(changed)
            else:
                self._encode_refusals(changed)
        self._changed.clear()
        minute = clock_ms // MINUTE_MS
        self._blocks = {key: block for key, block in self._blocks.items() if key[1] == minute}
        oldest = next(iter(self._refusals.values()), None)
        if oldest and oldest.row.ended_ms // MINUTE_MS < minute:
            self.forget_refusals(minute * MINUTE_MS)
        if len(self._refusals) > OPEN_REFUSALS_MAX:
            self.forget_refusals(clock_ms)

    def close_blocks(self) -> None:
        """Makes later rows begin new blocks, so that the present ones can be pruned."""
        self._blocks.clear()

    def forget_refusals(self, before_ms: int) -> None:
        """Makes later attempts begin new rows, for the rows whose last attempt was before this time."""
        self._refusals = {key: each for key, each in self._refusals.items() if each.row.ended_ms >= before_ms}

    def _encode_block(self, grown: _OpenBlock) -> None:
        before = grown.written
        new = grown.briefs[before.holds if before else 0 :]
        starts, ends = [each.began_ms for each in new], [each.ended_ms for each in new]
        last_revision = max([each.revision for each in new])
        added = Block(grown.part, len(new), sum(ends) - sum(starts), min(starts), max(ends), last_revision)
        block = grown.written = added.added_to(before)
        block.data = encode(grown.briefs)
        key, part = number_key(block.minute_key, grown.briefs[0].revision), self._summary.part(block.part)
        if not grown.is_inherited:
            block.size = grown.row_bytes + len(key) + len(block.data)
            part.routine_bytes += block.size - (before.size if before else 0)
            part.oldest_ms = min(part.oldest_ms, block.until_ms)
        part.newest_ms = max(part.newest_ms, block.until_ms)
        self.records[key] = encode(block)

    def _encode_refusals(self, grown: _OpenRefusals) -> None:
        if grown.written_key:  # The key changes with the time of the last attempt.
            self.records[grown.written_key] = None
            self._summary.notable_bytes -= grown.row.size
        grown.row.size, grown.written_key = 0, grown.row.key
        self.add_notable(grown.row)
