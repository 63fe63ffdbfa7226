"""Counts the holds, waiters, run records and scheduled jobs that use each quota.

A lock counts once for each request that holds it or waits for it. So a request for three locks counts three times, a
lock with two shared holders counts twice, and a re-entered lock still counts once.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from lockd.machine.commands import Mode, Want
from lockd.machine.tables import Hold, Job, QuotaKey, Run, Waiter


@dataclass(slots=True)
class QuotaCounter:
    """Counts the locks that are held and waited for under one quota, and its run records and scheduled jobs."""

    holds: int = 0
    waiters: int = 0
    runs: int = 0
    jobs: int = 0
    declared: int = 0
    """The jobs that have not run, which `jobs` leaves out."""


class QuotaCounters:
    """Keeps a usage counter for each quota, and finds the quotas that apply to a request."""

    def __init__(self) -> None:
        self._counters: dict[QuotaKey, QuotaCounter] = {}
        self._lengths: list[int] = []
        """The distinct lengths of the quotas' prefixes, in ascending order."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, QuotaCounters) and self._counters == other._counters

    def __getitem__(self, key: QuotaKey) -> QuotaCounter:
        return self._counters[key]

    def add_quota(self, key: QuotaKey, counter: QuotaCounter) -> None:
        """Starts to count for a new quota, beginning with the usage that exists already."""
        self._counters[key] = counter
        self._lengths = sorted({len(prefix) for prefix, _ in self._counters if prefix})

    def remove_quota(self, key: QuotaKey) -> None:
        del self._counters[key]
        self._lengths = sorted({len(prefix) for prefix, _ in self._counters if prefix})

    def add_hold(self, hold: Hold, times: int = 1) -> None:
        """Counts a hold towards the quotas that apply to it. Pass `times=-1` when the hold ends."""
        for key in self.applicable(hold.key.caller, hold.wants):
            self._counters[key].holds += times

    def add_waiter(self, waiter: Waiter, times: int = 1) -> None:
        for key in self.applicable(waiter.key.caller, waiter.wants):
            self._counters[key].waiters += times

    def add_run(self, run: Run, times: int = 1) -> None:
        for key in self.applicable(run.identity, [Want(run.name, Mode.EXCLUSIVE)]):
            self._counters[key].runs += times

    def add_job(self, job: Job, times: int = 1) -> None:
        for key in self.applicable(job.last.identity, [Want(job.name, Mode.EXCLUSIVE)]):
            if job.has_run:
                self._counters[key].jobs += times
            else:
                self._counters[key].declared += times

    def applicable(self, caller: str, wants: Iterable[Want]) -> Iterator[QuotaKey]:
        """Yields, for each lock of a caller's request, the key of every quota that the lock counts towards."""
        own = QuotaKey("", caller)
        is_counted = own in self._counters
        for name, _ in wants:
            if is_counted:
                yield own
            for length in self._lengths:
                if length > len(name):
                    break
                key = QuotaKey(name[:length], "")
                if key in self._counters:
                    yield key
