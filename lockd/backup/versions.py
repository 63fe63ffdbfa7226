"""Finds the oldest machine version that can hold a state, which is the version that its backup is marked with.

Earlier releases can then check and restore a backup that uses no newer feature, which is also the way back to them
after an upgrade. Fields that an earlier release can drop without harm, such as the due times of a job with a period,
do not count. Neither does the cluster ID of version 5, which every restore replaces.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from lockd.machine import tables as t
from lockd.machine.commands import QuotaResource
from lockd.machine.outcomes import RECORDED
from lockd.machine.versions import (
    CLAIMS,
    FAILURES,
    HOLDERS,
    IDENTITY,
    LOST_HOLDS,
    MEMBERS,
    MODES,
    OVERLAPS,
    QUOTAS,
    RUNS,
    SCHEDULES,
    STEPS,
    STOPS,
)
from lockd.machine.wants import PLAIN_MODES

OLDEST = MEMBERS
"""A backup of a state of version 5 or later has at least this version."""

SLICE_ROWS = 20_000
"""The event loop examines this many rows at a time, which takes a few milliseconds."""


async def version_needed(scalars: t.Scalars, rows: t.Rows) -> int:
    """Returns the oldest machine version that understands these rows. Other tasks run meanwhile."""
    if scalars.version < IDENTITY:
        return scalars.version
    needed = STEPS if scalars.has_backlog or scalars.resizing else OLDEST
    for table, version_of in _VERSION_OF_ROW.items():
        for start in range(0, len(rows[table]), SLICE_ROWS):
            if start:
                await asyncio.sleep(0)
            needed = max(needed, *set(map(version_of, rows[table][start : start + SLICE_ROWS])))
    return needed


def _of_hold(hold: t.Hold) -> int:
    if hold.once and len(hold.wants) > 1:
        return OVERLAPS
    if hold.is_lost:
        return LOST_HOLDS
    if hold.stop:
        return STOPS
    if hold.in_use or hold.global_agent:
        return HOLDERS
    return MODES if hold.replaces or hold.asked else _of_wants(hold)


def _of_waiter(waiter: t.Waiter) -> int:
    if waiter.once and len(waiter.wants) > 1:
        return OVERLAPS
    if waiter.must_claim:
        return CLAIMS
    if waiter.needs_search:
        return STEPS
    if waiter.in_use or waiter.global_agent:
        return HOLDERS
    return MODES if waiter.passes else _of_wants(waiter)


def _of_wants(row: t.Hold | t.Waiter) -> int:
    for want in row.wants:
        if want.mode not in PLAIN_MODES:
            return MODES
    return OLDEST


def _of_run(run: t.Run | None) -> int:
    if run is None:
        return OLDEST
    if run.is_final:
        return FAILURES
    return SCHEDULES if run.schedule else RUNS


def _of_record(record: t.Record) -> int:
    return max(RECORDED[record.outcome].since, _of_run(record.run), _of_details(record))


def _of_details(record: t.Record) -> int:
    """Returns the version that a request record needs if it says more than its outcome first did."""
    match record.outcome:
        case "OverQuota" if record.names[2:] == ("RUNS",):
            return RUNS
        case "Granted" if record.is_replacement:
            return MODES
        case "HeldByOther" if record.own_token:
            return MODES
    return MODES if record.trees else OLDEST


def _of_quota(quota: t.Quota) -> int:
    return RUNS if any(bound.counts is QuotaResource.RUNS for bound in quota.bounds) else QUOTAS


_VERSION_OF_ROW: dict[str, Callable[[Any], int]] = {
    "quotas": _of_quota,
    "leases": lambda lease: STOPS if lease.taken else OLDEST,
    "holds": _of_hold,
    "waiters": _of_waiter,
    "delays": lambda delay: OLDEST if delay.mode in PLAIN_MODES else MODES,
    "records": _of_record,
    "sizes": lambda _: MODES,
    "runs": _of_run,
    "jobs": lambda job: max(_of_run(job.last), _of_run(job.success)),
}
"""For each table, this function returns the version that one row needs. The other tables never need a newer one."""
