"""Estimates how much memory the rows of the state take, erring on the high side.

Each row is counted on its own, with its index entries, even if it shares objects with other rows. The total is
therefore the same on every node, after a restart and after a snapshot. ROW_BYTES has the fixed cost of a row, and the
functions return the additional cost of its names, strings and lists.
"""

from collections.abc import Iterable

from lockd.machine.tables import (
    Asked,
    Credential,
    CycleLink,
    Delay,
    Hold,
    Intervention,
    Job,
    Lease,
    Mark,
    Record,
    RegistryEntry,
    Run,
    Size,
    Stop,
    Undo,
    Waiter,
)

ROW_BYTES = {
    "leases": 720,
    "holds": 650,
    "waiters": 650,
    "delays": 900,
    "records": 650,
    "marks": 500,
    "nodes": 500,
    "registry": 300,
    "credentials": 700,
    "quotas": 1500,
    "sizes": 300,
}
"""The fixed cost of one row in bytes, by table."""

_HELD, _WAITED_FOR, _NAMED = 480, 900, 80
"""The cost in bytes of one lock name in a hold, in a waiter, and in any other row."""

_AGENT, _PAIR, _LINK, _RANGE = 500, 180, 300, 160
_SEMAPHORE, _SLOT, _ASKED, _STOP, _TOKEN = 1_300, 40, 250, 600, 40
_ONCE, _RUN, _RUN_INDEXES, _JOB, _INTERVENTION, _OUTPUT = 400, 500, 450, 900, 500, 400


def of_hold(hold: Hold) -> int:
    """Returns the cost of a hold without its `asked`, `stop` and `undo` fields, which can change."""
    size = len(hold.wants) * _HELD + _of_request(hold)
    if hold.slots or hold.heir:
        size += sum([_SEMAPHORE + slots.take * _SLOT for slots in hold.slots]) + _string_bytes((hold.heir,))
    return size


def of_asked(asked: Asked | None) -> int:
    return _ASKED + _string_bytes((asked.reason, asked.by, asked.by_identity)) if asked else 0


def of_stop(stop: Stop | None) -> int:
    return _STOP + _string_bytes((stop.reason, stop.by, stop.by_identity, stop.by_credential)) if stop else 0


def of_undo(undo: Undo | None) -> int:
    return _of_run_row(undo.run) + (of_job(undo.job) if undo.job else 0) if undo else 0


def of_delay(delay: Delay) -> int:
    return _SEMAPHORE + len(delay.slots) * _SLOT if delay.slots else 0


def of_size(size: Size) -> int:
    return _string_bytes((size.name,))


def of_waiter(waiter: Waiter) -> int:
    size = len(waiter.wants) * _WAITED_FOR + len(waiter.slots) * _SEMAPHORE + _of_request(waiter)
    return size + _ONCE + _string_bytes((waiter.schedule.text,)) if waiter.schedule else size


def _of_request(row: Hold | Waiter) -> int:
    if len(row.wants) == 1 and not (row.metadata or row.once):  # the common case (bench/README.md)
        texts = f"{row.owner}{row.reason}{row.agent}{row.wants[0].name}"
        if texts.isascii():
            return len(texts) + (_AGENT if row.agent else 0)
    size = _string_bytes((row.owner, row.reason, row.agent, *[name for name, _ in row.wants]))
    if row.agent:
        size += _AGENT
    if row.once:
        size += _ONCE + _string_bytes((row.once.key,))
    if row.metadata:
        size += sum([_PAIR + _string_bytes(pair) for pair in row.metadata])
    return size


def of_record(record: Record) -> int:
    names = record.names + record.trees
    if not (names or record.cycle or record.run):
        return 0
    return len(names) * _NAMED + _string_bytes(names) + sum(map(_of_link, record.cycle)) + _of_run_row(record.run)


def of_run(run: Run) -> int:
    """Returns the whole cost of a run record. ROW_BYTES has no entry for records and jobs."""
    return _RUN_INDEXES + _of_run_row(run)


def of_job(job: Job) -> int:
    runs = _of_run_row(job.last) + _of_run_row(job.success) + _of_run_row(job.failure)
    size = _JOB + runs + _of_intervention(job.pause) + _string_bytes((job.declared,)) + len(job.durations_ms) * _TOKEN
    return size + _OUTPUT + _string_bytes((job.output.key, job.output.host, job.output.text)) if job.output else size


def _of_run_row(run: Run | None) -> int:
    if run is None:
        return 0
    size = _RUN + _string_bytes((run.name, run.key, run.owner, run.identity, run.schedule))
    return size + _of_intervention(run.cancelled) + _of_intervention(run.paused) if run.is_final or run.paused else size


def _of_intervention(row: Intervention | None) -> int:
    return _INTERVENTION + _string_bytes((row.reason, row.by, row.by_identity)) if row else 0


def _of_link(link: CycleLink) -> int:
    return _LINK + _string_bytes((link.owner, link.agent, link.name))


def of_lease(lease: Lease) -> int:
    return (_string_bytes((lease.owner,)) if lease.owner else 0) + len(lease.taken) * _TOKEN


def of_mark(mark: Mark | None) -> int:
    return len(mark.answered.ranges) * _RANGE if mark else 0


def of_entry(entry: RegistryEntry) -> int:
    return _string_bytes((entry.name,))


def of_credential(credential: Credential) -> int:
    return len(credential.prefixes) * _NAMED + _string_bytes(credential.prefixes)


def _string_bytes(texts: Iterable[str]) -> int:
    """Estimates the memory of some strings. Python uses up to four bytes per character if a string is
    not pure ASCII.
    """
    return sum([len(text) if text.isascii() else 4 * len(text) for text in texts])
