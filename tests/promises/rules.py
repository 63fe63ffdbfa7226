"""A log that a release wrote, and what each of its entries changed: today's machine must change the same.

Nodes of two versions in one cluster apply the same log. If they disagree, one of them grants what the other does not.

    python rules.py FILE

writes such a log with the code and the tests on PYTHONPATH, which are those of the release.
"""

import hashlib
import lzma
import random
import struct
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from lockd.machine import commands as c
from lockd.machine.apply import apply
from lockd.machine.constants import VERSION
from lockd.machine.state import State
from lockd.raft import codec

RUNS, STEPS_EACH = 10, 100
STEPS = ["entry"] * 10 + ["crowd"] * 6 + ["at_the_next_bound"] * 2 + ["begin_epoch"]

_HEAD = struct.Struct(">?II4s")
"""Whether a new run begins, the term, the entry's length, and the beginning of a hash of what it changed."""


class Line(NamedTuple):
    begins: bool
    term: int
    entry: bytes
    changed: bytes


def read(file: Path) -> Iterator[Line]:
    data, place = lzma.decompress(file.read_bytes()), 0
    while place < len(data):
        begins, term, length, changed = _HEAD.unpack_from(data, place)
        place += _HEAD.size + length
        yield Line(begins, term, data[place - length : place], changed)


def first_difference(file: Path) -> int | None:
    """The number of the first entry that changes something else today."""
    state = _new_state()
    for number, line in enumerate(read(file), 1):
        if line.begins:
            state = _new_state()
        if _changed(state, line.entry, line.term) != line.changed:
            return number
    return None


class _Touched(dict[object, bool]):
    """Takes no row for one that came and went. So each is told as gone, as the first releases do."""

    def pop(self, _key: object, _default: object = None, /) -> bool:
        return False


def _new_state() -> State:
    state = State()
    if hasattr(state, "_note_gone"):  # this file also runs with the code of releases
        state._touched = {table: _Touched() for table in state._touched}
    return state


def _changed(state: State, entry: bytes, term: int) -> bytes:
    """By the records that a store is told to write."""
    apply(state, codec.decode_entry(entry), term)
    records = sorted((key, value or b"") for key, value in map(codec.encode_change, state.take_changes()))
    return hashlib.sha256(repr(records).encode()).digest()[:4]


def write(file: Path) -> None:
    lines = []
    for seed in range(RUNS):
        state = _new_state()
        for place, (entry, term) in enumerate(_a_run(seed)):
            data = _encoded(entry)
            lines.append(_HEAD.pack(place == 0, term, len(data), _changed(state, data, term)) + data)
    file.write_bytes(lzma.compress(b"".join(lines), preset=9))


def _a_run(seed: int) -> Sequence[tuple[c.Entry, int]]:
    """What the machine is given beside its model, in the release's own tests."""
    from tests.machine.comparison import Comparison, small_bounds

    entries: list[tuple[c.Entry, int]] = []

    class Noted(Comparison):
        def apply(self, entry, append_term):
            entries.append((entry, append_term))
            return super().apply(entry, append_term)

    chance = random.Random(seed)
    with small_bounds():
        noted = Noted(chance.choice)
        noted.begin()
        for _ in range(STEPS_EACH):
            getattr(noted, chance.choice(STEPS))()
    return entries


def _encoded(entry: c.Entry) -> bytes:
    if isinstance(entry, c.BeginEpoch):
        return codec.encode_begin(entry.epoch, VERSION)
    return codec.encode_batch(entry.epoch, entry.stamp_ms, [codec.encode_command(each) for each in entry.commands])


if __name__ == "__main__":
    write(Path(sys.argv[1]))
