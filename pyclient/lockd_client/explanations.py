"""Defines the values that explain why a lock is not free."""

from dataclasses import dataclass

from lockd_client.runs import RunRecord
from lockd_client.values import Holder, LockInfo, Waiter


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingHolder:
    """A holder of one lock that is waiting for another.

    Attributes:
        holder: The hold that it has.
        waits: Its request for the other lock.
        lock: The other lock.
    """

    holder: Holder
    waits: Waiter
    lock: LockInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class Passing:
    """A waiter that goes ahead of earlier ones, because waiting behind them would cause a deadlock.

    Attributes:
        waiter: The request that goes ahead.
        passed: The earlier waiters for the same lock that it does not wait for.
    """

    waiter: Waiter
    passed: tuple[Waiter, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """The reason why a lock is not free. The locks in it are read one at a time, not as one snapshot.

    Attributes:
        lock: The lock that was asked about.
        chain: Its holders that are waiting for other locks, then the waiting holders of those locks, and so on. Waits
            without an agent are not included.
        is_whole: False if the search reached its limit, or if a holder may be waiting for a lock that the caller may
            not see.
        slots: The number of slots that the current holders and waiters can use, or 0 if the lock is not a semaphore.
        beneath: The holders of other names that keep a tree lock over this name waiting. `chain` includes their waits.
        passing: The waiters that go ahead of earlier ones.
        runs: The latest run records of the lock, newest first, up to 5.
    """

    lock: LockInfo
    chain: tuple[WaitingHolder, ...]
    is_whole: bool
    slots: int = 0
    beneath: tuple[Holder, ...] = ()
    passing: tuple[Passing, ...] = ()
    runs: tuple[RunRecord, ...] = ()
