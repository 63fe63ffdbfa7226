"""Defines the summary of a node's history: its size, the first parts of its lock names, and what it lacks."""

import re
from typing import NamedTuple

from msgspec import Struct, field

from lockd.history.records import DAY_MS, FOREVER, Head, decoder, encode

PART_LENGTH_MAX = 64

OLD_RELEASES_KEEP_MS = 30 * DAY_MS

OTHER_STARTS_MAX = 1_000

SIMILAR_PARTS_MAX = 8
"""Once the same word has followed this many first parts, as in `alice/cart` and `bob/cart`, further ones may be IDs."""

_START = re.compile(r"\D{0,2}.?", re.DOTALL)
_FIRST_WORD = re.compile(r"[^\W\d_]*")
_WORD = re.compile(r"[^\W\d_]+")


class Gap(NamedTuple):
    """Rows that ended from revision `first` until just before revision `end`, or at these times, may be missing."""

    first: int
    end: int
    from_ms: int
    until_ms: int


class Part(Struct, array_like=True):
    """Describes the rows whose names have the same first part."""

    routine_bytes: int = 0
    oldest_ms: int = FOREVER
    """No routine row that counts towards `routine_bytes` ended in an earlier minute."""
    newest_ms: int = 0
    counted_ms: int = 0
    """All routine rows that ended after this time remain."""
    dropped_ms: int = 0
    """All notable rows that ended after this time remain."""
    next_word: str = ""
    """The word that followed this part in its first name. It is empty for a part with digits."""


class Summary(Struct, array_like=True):
    """Sums up the history. It is written in every batch that changes the history."""

    revision: int = 0
    clock_ms: int = 0
    """Two copies from the head. If they differ from it, an older release has used the store since."""
    gaps: list[Gap] = field(default_factory=list)
    parts: dict[str, Part] = field(default_factory=dict)
    notable_bytes: int = 0
    expired_ms: int = 0
    """Whatever ended before this time has been deleted for its age."""
    pruned_revision: int = 0
    """The highest revision of any row that was deleted."""
    inherited_revision: int = 0
    """An older release recorded the rows up to this revision. Even the routine ones are kept for the full time."""
    refusals_since_ms: int = 0
    """Refusals before this time are unknown, because an older release did not record them."""
    entry_interval_ms: int = FOREVER
    """The time after the last entry within which a working leader appends another."""
    other_starts: set[str] = field(default_factory=set)
    """Every name in the empty part starts with one of these, so what that part lacks does not concern other names."""

    def copy(self) -> Summary:
        return decode_summary(encode(self))

    @property
    def routine_bytes(self) -> int:
        return sum([part.routine_bytes for part in self.parts.values()])

    def part(self, name: str) -> Part:
        return self.parts.get(name) or self.parts.setdefault(name, Part())

    def part_of(self, name: str, limit: int) -> str:
        """Returns the part that a lock name belongs to, which is a prefix of it, and adds that part if it is new.

        The part ends with the first slash, or else the first colon. If there is neither or the part does not fit in the
        limit, it is the name's first word, and as a last resort the empty string. Parts that may be IDs can take only
        half of the limit. These are parts with digits, and parts that are followed by the same word as many others.
        """
        parts = self.parts
        part = name[: name.find("/", 1, PART_LENGTH_MAX) + 1 or name.find(":", 1, PART_LENGTH_MAX) + 1]
        if part and part in parts:
            return part
        if not part or len(parts) >= (limit // 2 if any(map(str.isdigit, part)) else limit):
            word = _FIRST_WORD.match(name, 0, PART_LENGTH_MAX)
            part = word[0] if word else ""
            is_hex = not part.strip("abcdefABCDEF") and name[len(part) : len(part) + 1].isdigit()
            if part not in parts and (is_hex or len(parts) >= limit):
                part = ""
        if not part or not (part in parts or self._admit(part, name, limit)):
            part = ""
            self.note_other(name)
            self.part(part)
        return part

    def _admit(self, part: str, name: str, limit: int) -> bool:
        """Adds the part of this name and returns True, unless half of the limit is used and many parts are similar."""
        match = _WORD.search(name, len(part))
        word = match[0][:PART_LENGTH_MAX] if match and not any(map(str.isdigit, part)) else ""
        similar = [each.next_word for each in self.parts.values()].count(word) if word else 0
        if similar >= SIMILAR_PARTS_MAX and len(self.parts) >= limit // 2:
            return False
        self.parts[part] = Part(next_word=word)
        return True

    def note_other(self, name: str) -> None:
        """Notes that the empty part has this name."""
        match = _START.match(name)
        if match and match[0] not in self.other_starts:
            self.other_starts.add(match[0] if len(self.other_starts) < OTHER_STARTS_MAX else "")

    def parts_under(self, prefixes: tuple[str, ...]) -> dict[str, Part]:
        """Returns the parts that can have names with one of these prefixes, or tree locks above them."""

        def is_related(start: str) -> bool:
            return start.startswith(prefixes) or any(prefix.startswith(start) for prefix in prefixes)

        return {
            name: part
            for name, part in sorted(self.parts.items())
            if any(map(is_related, [name] if name else self.other_starts))
        }

    def inherit(self, head: Head, complete_since_ms: int) -> None:
        """Accounts for the rows in a store of 0.7 or older, which recorded and pruned them without a summary."""
        if (end := first_complete_revision(head)) > self.revision + 1:
            self.gaps.append(Gap(self.revision + 1, end, self.clock_ms, complete_since_ms))
        self.expired_ms = max(self.expired_ms, head.clock_ms - OLD_RELEASES_KEEP_MS)
        self.revision = self.inherited_revision = head.revision
        self.clock_ms = self.refusals_since_ms = head.clock_ms
        self.entry_interval_ms = FOREVER


decode_summary = decoder(Summary)


def first_complete_revision(head: Head) -> int:
    """Returns the revision from which an older release with this head has every row."""
    return max(head.begin, head.unthinned_from, head.first)


def common_gaps(ours: list[Gap], theirs: list[Gap]) -> list[Gap]:
    """Returns the gaps that remain when two histories are combined. A gap without revisions can still hide refusals."""
    overlaps = [
        Gap(max(a.first, b.first), min(a.end, b.end), max(a.from_ms, b.from_ms), min(a.until_ms, b.until_ms))
        for a in ours
        for b in theirs
    ]
    return [gap for gap in overlaps if gap.first < gap.end or (gap.first == gap.end and gap.from_ms < gap.until_ms)]
