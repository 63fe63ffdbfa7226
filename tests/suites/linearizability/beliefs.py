"""Checks what lock objects told their programs against each other, and against what readers saw in the cluster.

One `with` statement can send several requests that the program never sees, so it is no call of the model.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import cast

from tests.suites.linearizability.history import Belief, Call, Get, List, Violation, Waiter


def check_beliefs(beliefs: Sequence[Belief], reads: Sequence[Call]) -> None:
    """Raises Violation if a lock object considered a lock its own after its hold had ended."""
    for earlier, later in combinations(sorted(beliefs, key=lambda belief: belief.holder.token), 2):
        is_same_lock = earlier.holder.name == later.holder.name
        if is_same_lock and _conflict(earlier.holder.mode, later.holder.mode) and later.began < earlier.until:
            raise Violation(f"A belief outlasted its hold, because the lock had passed on:\n{earlier}\n{later}")
    for belief in beliefs:
        for read in reads:
            if belief.began < read.sent and read.answered < belief.until and _contradicts(read, belief):
                raise Violation(f"A belief outlasted its hold, which this read does not show:\n{belief}\n{read}")


def check_order(reads: Sequence[Call]) -> None:
    """Raises Violation if a waiter got its lock while a conflicting request that was ahead of it was still waiting."""
    for earlier, first, second in queued_pairs(reads):
        for later in reads:
            get = later.operation
            if earlier.answered < later.sent and isinstance(get, Get) and first in get.waiters:
                # A lock object that has asked again may still have had the hold of its previous request.
                new_holders = {*get.holders} - {*cast(Get, earlier.operation).holders}
                if any(holder.owner == second.owner for holder in new_holders):
                    raise Violation(f"{second.owner} has overtaken {first.owner}:\n{earlier}\n{later}")


def queued_pairs(reads: Sequence[Call]) -> Iterator[tuple[Call, Waiter, Waiter]]:
    """Yields each read with each pair of conflicting waiters that it shows, in their order."""
    for read in reads:
        if isinstance(read.operation, Get):
            for first, second in combinations(read.operation.waiters, 2):
                if _conflict(first.mode, second.mode) and first.owner != second.owner:
                    yield read, first, second


def _conflict(mode: str, other: str) -> bool:
    return "EXCLUSIVE" in (mode, other)


def _contradicts(read: Call, belief: Belief) -> bool:
    match read.operation:
        case Get(name, holders) if name == belief.holder.name:
            return belief.holder not in holders
        case List(holders):
            return belief.holder not in holders
    return False
