"""How an eHive job stands, judged by what became of it and of the jobs that it led to.

eHive takes a job for done once its own part is. What it led to, and what that led to, goes on after it: jobs that run
beside each other (a fan), and one that waits behind a semaphore until all of these are done (its funnel).
"""

from collections import Counter
from enum import StrEnum
from typing import Final

SEMAPHORED: Final = "SEMAPHORED"
READY: Final = "READY"
FAILED: Final = "FAILED"
ENDED: Final = frozenset({"DONE", "PASSED_ON"})  # PASSED_ON means that a child job does the work instead
AT_REST: Final = ENDED | {FAILED, SEMAPHORED, READY}
"""The statuses of jobs that no worker is running. All others, such as CLAIMED and RUN, mean that a worker is."""


class Status(StrEnum):
    SUBMITTED = "submitted"  # the job has not started
    RUNNING = "running"
    COMPLETE = "complete"
    FAILED = "failed"


def status_of(own: str, all: Counter[str]) -> Status:
    """Derives a job's overall status from its own, and from the counts by status of itself and its dependencies.

    One failed job fails the whole, because the jobs that depend on it wait forever unless it is reset.
    """
    if all[FAILED]:
        return Status.FAILED
    if all.keys() <= ENDED:
        return Status.COMPLETE
    return Status.SUBMITTED if own in (READY, SEMAPHORED) else Status.RUNNING


def working(all: Counter[str]) -> int:
    """Returns the number of jobs that eHive workers are running."""
    return sum(count for status, count in all.items() if status not in AT_REST)
