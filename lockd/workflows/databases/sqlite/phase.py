"""Names the working files beside a SQLite target, and reads from them how far a swap has got.

NAME.lockd-OWNER-new          the verified copy, until the target's file has its content
NAME.lockd-OWNER-old.atN      the former content, during the commit; N is the schema version that the commit changes
NAME.lockd-OWNER-old          the former content, after the commit
NAME.lockd-OWNER-none         an empty file instead of that, if the target did not exist
NAME.lockd-OWNER-old.undo     `old` or `none`, once a rollback may have changed the target
NAME.lockd-OWNER-none.undo

If `old` is a hard link to the target, then release 0.18 or earlier was interrupted before it changed the target.
"""

import glob
import os
import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from lockd.workflows.databases.address import Address


class Phase(Enum):
    """A phase says what a swap has done to its target."""

    UNCHANGED = auto()
    """The target is as it was before the swap."""
    COMMITTING = auto()
    """The target has the new content if its schema version has changed."""
    WRITTEN = auto()
    """The target has the new content, but perhaps only in its write-ahead log."""
    SWAPPED_IN = auto()
    """The target's file has the new content, and the copy is gone."""
    UNDOING = auto()
    """A rollback has begun, so the target may have either content."""


class State(NamedTuple):
    """The phase of a swap, and what its rollback needs."""

    phase: Phase
    record: str = ""
    """The working file that shows the phase."""
    had_target: bool = False
    """Whether the target existed. The record then has its former content."""
    version: int = 0
    """The target's schema version before the commit, in the phase COMMITTING."""


@dataclass(frozen=True, slots=True)
class WorkingFiles:
    """The paths of a target, with symbolic links resolved, and of one owner's files beside it."""

    target: str
    new: str
    old: str
    none: str

    @classmethod
    def of(cls, target: Address, owner: str) -> WorkingFiles:
        path = os.path.realpath(target.path)
        return cls(path, *(f"{path}.lockd-{owner}-{suffix}" for suffix in ("new", "old", "none")))

    def committing(self, version: int) -> str:
        return f"{self.old}.at{version}"

    def undoing(self, *, had_target: bool) -> str:
        return f"{self.old if had_target else self.none}.undo"

    def state(self) -> State:
        """Returns the swap's phase. This opens no database, and so it waits for nobody."""
        has_copy = os.path.exists(self.new)
        done = Phase.WRITTEN if has_copy else Phase.SWAPPED_IN
        for record, phase in ((self.undoing(had_target=True), Phase.UNDOING), (self.old, done)):
            if os.path.exists(record):
                return State(Phase.UNCHANGED) if is_same_file(record, self.target) else State(phase, record, True)
        found = (re.fullmatch(r"\.at(-?\d+)", path.removeprefix(self.old)) for path in starting_with(self.old))
        if versions := [int(match[1]) for match in found if match]:  # A paused worker may have left an earlier one.
            return State(Phase.COMMITTING, self.committing(max(versions)), True, max(versions))
        if os.path.exists(record := self.undoing(had_target=False)):
            return State(Phase.UNDOING, record)
        if os.path.exists(self.none) and (not has_copy or is_same_file(self.new, self.target)):
            return State(done, self.none)
        return State(Phase.UNCHANGED)


def owners(target: Address) -> list[str]:
    """Returns the owner ids of all working files beside this target."""
    start = os.path.realpath(target.path) + ".lockd-"
    found = (re.match("([0-9a-f]+)-(?:new|old|none)", path[len(start) :]) for path in starting_with(start))
    return sorted({match[1] for match in found if match})


def starting_with(*prefixes: str) -> list[str]:
    return [path for prefix in prefixes for path in glob.glob(glob.escape(prefix) + "*")]


def is_same_file(one: str, other: str) -> bool:
    try:
        return os.path.samefile(one, other)
    except FileNotFoundError:
        return False
