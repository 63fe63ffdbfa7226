"""Creates, starts, resets and removes jobs in an eHive pipeline.

A new job is blocked by a semaphore of its own, like an eHive job that waits for jobs in another database. No worker
claims it until start() opens that semaphore. The jobs that eHive creates from it are eHive's own, and only
reset_failed() and discard() change their status.

A function that is given an `origin` changes a job only if it matches, and otherwise treats it as missing.

All functions raise Failed or TryAgain on database errors, like databases.connected().
"""

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, Connection, Insert, case, delete, func, insert, inspect, select, update
from sqlalchemy.exc import IntegrityError

from lockd.workflows.databases import Address
from lockd.workflows.event.ehive import perl, tables
from lockd.workflows.event.ehive.connections import open_hive
from lockd.workflows.event.ehive.dependencies import Dependencies, batches
from lockd.workflows.event.ehive.encoding import undecoded
from lockd.workflows.event.ehive.origin import Origin
from lockd.workflows.event.ehive.rules import queueing_deadlocks
from lockd.workflows.event.ehive.status import JobReplaced, JobState, NoSuchJob, Status, read_input, read_state
from lockd.workflows.event.ehive.tables import (
    EXTENDED,
    INPUT_MAX,
    NEEDED,
    analysis_base,
    analysis_data,
    analysis_stats,
    hive_meta,
    job,
    job_progress,
    log_message,
    result,
    semaphore,
)
from lockd.workflows.steps import Failed

_DATA_MAX: Final = (
    "SELECT character_maximum_length FROM information_schema.columns"
    " WHERE table_schema = DATABASE() AND table_name = 'analysis_data' AND column_name = 'data'"
)
_COUNTED: Final = {  # the column of analysis_stats that counts each status, besides total_job_count
    tables.SEMAPHORED: "semaphored_job_count",
    tables.READY: "ready_job_count",
    tables.FAILED: "failed_job_count",
    "DONE": "done_job_count",
    "PASSED_ON": "done_job_count",
}


class JobInProgress(Failed):
    """The job cannot be removed, because eHive has started it, and it or its dependencies may still run."""


def check(address: Address, analyses: Sequence[str]) -> None:
    """Raises Failed unless the database is an eHive pipeline that has all of these analyses."""
    with open_hive(address) as connection:
        _pipeline(connection, address, analyses)


def can_queue(address: Address, analysis: str) -> bool:
    """Returns whether blocked jobs can wait for their turn in an analysis without deadlocking the pipeline."""
    with open_hive(address) as connection:
        return not queueing_deadlocks(connection, _pipeline(connection, address).tables, analysis)


def add(address: Address, inputs: Sequence[tuple[str, Mapping[str, Any]]], *, above: int = 0) -> tuple[int, ...]:
    """Creates a blocked job for each (analysis, input) pair in one transaction, and returns their ids.

    The ids are greater than `above`, even if the database has been created anew since it issued that id.
    Where can_queue() is false, only the id is reserved, and restore() must create the job once it has its turn.
    """
    with open_hive(address, write=True) as connection:
        pipeline = _pipeline(connection, address, [analysis for analysis, _ in inputs])
        if (connection.scalar(select(func.max(job.c.job_id))) or 0) < above:
            # Submissions that skip ahead take turns, because they could deadlock.
            connection.execute(select(analysis_base).order_by(analysis_base.c.analysis_id).limit(1).with_for_update())
        ids = []
        for analysis, input in inputs:
            id = _add(connection, pipeline, pipeline.analyses[analysis], input, above)
            if queueing_deadlocks(connection, pipeline.tables, analysis):
                _remove(connection, pipeline, _job(connection, address, id, None))
            ids.append(id)
        return tuple(ids)


def restore(address: Address, id: int, origin: Origin) -> bool:
    """Creates a removed job again, blocked and under its old id. Returns False if that id is in use."""
    with open_hive(address, write=True) as connection:
        if connection.scalar(select(job.c.job_id).where(job.c.job_id == id)):
            return False
        pipeline = _pipeline(connection, address, [origin.analysis])
        analysis = pipeline.analyses[origin.analysis]
        connection.execute(_new_job(connection, analysis, origin.input).values(job_id=id))
        _block(connection, pipeline, analysis, id)
        return True


def start(address: Address, id: int, origin: Origin | None = None) -> None:
    """Opens a job's semaphore so that eHive's workers can claim it. This is idempotent. Raises NoSuchJob."""
    with open_hive(address, write=True) as connection:
        found = _job(connection, address, id, origin)
        ours = (semaphore.c.dependent_job_id == id) & (semaphore.c.remote_jobs_counter > 0)
        opened = connection.execute(update(semaphore).where(ours).values(remote_jobs_counter=0)).rowcount
        if opened and found.status == tables.SEMAPHORED:
            connection.execute(update(job).where(job.c.job_id == id).values(status=tables.READY))
            changes = {tables.SEMAPHORED: -1, tables.READY: 1}
            _count(connection, _pipeline(connection, address), found.analysis_id, changes)


def reset_failed(address: Address, id: int, origin: Origin | None = None) -> int:
    """Makes the failed jobs among a job and its dependencies ready again, and returns their number.

    Like `beekeeper.pl -reset_failed_jobs`, this sets `retry_count` to 1, so that workers run `pre_cleanup` first.
    Semaphores need no change, because a failed job has never stopped blocking its funnel. Raises NoSuchJob.
    """
    with open_hive(address) as connection:
        _job(connection, address, id, origin, lock=False)
        failed = Dependencies(connection).of(id).failed
    reset: Counter[int] = Counter()
    with open_hive(address, write=True) as connection:
        _job(connection, address, id, origin)
        for ids in batches(failed):
            is_failed = job.c.job_id.in_(ids) & (job.c.status == tables.FAILED)
            reset.update(connection.scalars(select(job.c.analysis_id).where(is_failed).with_for_update()))
            connection.execute(update(job).where(is_failed).values(status=tables.READY, retry_count=1))
        pipeline = _pipeline(connection, address)
        for analysis, count in reset.items():
            _count(connection, pipeline, analysis, {tables.FAILED: -count, tables.READY: count})
    return reset.total()


def discard(address: Address, id: int, origin: Origin) -> int:
    """Marks a job and its unfinished descendants as done, and returns how many are left because workers run them.

    Failed jobs would otherwise block the analyses that `wait_for` theirs. Like the jobs that the beekeeper discards,
    they get no time of completion, so another event that shares one fails. Funnels are discarded too. Raises NoSuchJob.
    """
    with open_hive(address, write=True) as connection:
        _job(connection, address, id, origin)
        jobs, pipeline = Dependencies(connection).descendants_of(id), _pipeline(connection, address)
        found: Counter[tuple[int, str]] = Counter()
        idle = [*jobs.semaphored, *jobs.ready, *jobs.failed]
        for ids in batches(idle):
            is_idle = job.c.job_id.in_(ids) & job.c.status.in_((tables.SEMAPHORED, tables.READY, tables.FAILED))
            rows = connection.execute(select(job.c.analysis_id, job.c.status).where(is_idle).with_for_update())
            found.update((row.analysis_id, row.status) for row in rows)
            connection.execute(update(job).where(is_idle).values(status="DONE", when_completed=None))
        for (analysis, status), count in found.items():
            _count(connection, pipeline, analysis, {status: -count, "DONE": count})
    return len(jobs.working) + len(idle) - found.total()  # A worker may have claimed one since it was read.


def withdraw(address: Address, jobs: Mapping[int, Origin | None]) -> None:
    """Removes those of the jobs that no eHive worker has claimed yet. `jobs` maps their ids to their origins."""
    with open_hive(address, write=True) as connection:
        for id, origin in jobs.items():
            with suppress(NoSuchJob):
                found = _job(connection, address, id, origin)
                if found.status in (tables.SEMAPHORED, tables.READY) and not found.retry_count:
                    _remove(connection, _pipeline(connection, address), found)


def cancel(address: Address, id: int, origin: Origin) -> None:
    """Makes sure that nothing more of a job runs. Raises NoSuchJob or JobInProgress.

    An unclaimed job is removed. One that has ended stays, so that a retry can build on its finished work.
    """
    state = read_state(address, id, origin)
    if state.is_unclaimed:
        _remove_if_idle(address, id, origin, state)
    elif state.may_run:
        raise _in_progress(id, state)


def remove(address: Address, id: int, origin: Origin | None = None) -> None:
    """Removes one job with its result and messages, but not its descendants. Raises NoSuchJob or JobInProgress."""
    state = read_state(address, id, origin)
    is_foreign_and_idle = origin is None and not state.working and state.status is not Status.RUNNING
    if state.may_run and not state.is_unclaimed and not is_foreign_and_idle:  # No event waits for a foreign job.
        raise _in_progress(id, state)
    _remove_if_idle(address, id, origin, state)


def _remove_if_idle(address: Address, id: int, origin: Origin | None, state: JobState) -> None:
    """Removes a job, or raises JobInProgress if a worker has claimed it since `state` was read."""
    expected = (tables.SEMAPHORED, tables.READY) if state.is_unclaimed else tables.IDLE
    with open_hive(address, write=True) as connection:
        found = _job(connection, address, id, origin)
        if found.status not in expected:
            raise JobInProgress(f"an eHive worker has just started job {id} of {state.analysis}")
        _remove(connection, _pipeline(connection, address), found)


def _in_progress(id: int, state: JobState) -> JobInProgress:
    return JobInProgress(
        f"job {id} of {state.analysis} cannot be cancelled or deleted while its work in eHive is unfinished. "
        f"{state.remaining}"
    )


# ---- helpers that run inside a transaction


class _Pipeline(NamedTuple):
    analyses: Mapping[str, int]
    has_triggers: bool
    """True if database triggers count the jobs of each analysis. Otherwise lockd has to update the counts itself."""
    tables: frozenset[str]


def _pipeline(connection: Connection, address: Address, analyses: Sequence[str] = ()) -> _Pipeline:
    table_names = frozenset(inspect(connection).get_table_names())
    if missing := sorted(NEEDED - table_names):
        raise Failed(f"{address} is not a database of eHive 2.5 or newer: it has no table {missing[0]}")
    query = select(analysis_base).where(analysis_base.c.logic_name.in_(analyses))
    found = {row.logic_name: row.analysis_id for row in connection.execute(query)}
    for analysis in analyses:
        if analysis not in found:
            raise Failed(f"{address} has no analysis {analysis!r}")
    has_triggers = connection.scalar(select(hive_meta.c.meta_value).where(hive_meta.c.meta_key == "hive_use_triggers"))
    return _Pipeline(found, has_triggers == "1", table_names)


def _job(connection: Connection, address: Address, id: int, origin: Origin | None, *, lock: bool = True) -> Any:
    """Returns a job's row and locks it, or raises NoSuchJob. On SQLite the write transaction locks the whole file."""
    input = undecoded(job.c.input_id).label("input")
    query = select(job.c.job_id, job.c.analysis_id, job.c.status, job.c.retry_count, input).where(job.c.job_id == id)
    found = connection.execute(query.with_for_update() if lock else query).one_or_none()
    if found is None:
        raise NoSuchJob(f"{address} no longer has job {id}")
    if origin:
        name = select(analysis_base.c.logic_name).where(analysis_base.c.analysis_id == found.analysis_id)
        if not origin.matches(connection.scalar(name) or "", read_input(connection, found.input)):
            raise JobReplaced.of(address, id)
    return found


def _new_job(connection: Connection, analysis: int, input: Mapping[str, Any]) -> Insert:
    """Stores an input if it is too long for a job's row, and returns the statement that inserts that row."""
    text = perl.write(input)
    if len(text) > INPUT_MAX:
        # A server without strict mode would cut the input off.
        if connection.dialect.name == "mysql" and len(text) > (
            limit := connection.exec_driver_sql(_DATA_MAX).scalar_one()
        ):
            raise Failed(
                f"the event has {len(text)} bytes in eHive, and the limit of this pipeline's analysis_data is {limit}. "
                "To raise it, run there: ALTER TABLE analysis_data MODIFY data MEDIUMTEXT"
            )
        checksum = hashlib.md5(text.encode(), usedforsecurity=False).hexdigest()
        row = connection.execute(insert(analysis_data).values(md5sum=checksum, data=text))
        text = f"{EXTENDED}{row.lastrowid}"
    return insert(job).values(analysis_id=analysis, input_id=text, status=tables.SEMAPHORED)


def _add(connection: Connection, pipeline: _Pipeline, analysis: int, input: Mapping[str, Any], above: int) -> int:
    new = _new_job(connection, analysis, input)
    id = int(connection.execute(new).lastrowid)
    if id <= above:  # An explicit id makes the database continue counting from there.
        connection.execute(delete(job).where(job.c.job_id == id))
        try:
            id = int(connection.execute(new.values(job_id=above + 1)).lastrowid)
        except IntegrityError:  # A concurrent submission has just done the same.
            id = int(connection.execute(new).lastrowid)
    _block(connection, pipeline, analysis, id)
    return id


def _block(connection: Connection, pipeline: _Pipeline, analysis: int, id: int) -> None:
    """Gives a new job its closed semaphore, and counts the job."""
    closed = {"local_jobs_counter": 0, "remote_jobs_counter": 1, "dependent_job_id": id}
    connection.execute(insert(semaphore).values(closed))
    _count(connection, pipeline, analysis, {tables.SEMAPHORED: 1})


def _remove(connection: Connection, pipeline: _Pipeline, found: Any) -> None:
    id = found.job_id
    # Unlink the job first, or MySQL's cascading deletes would remove its descendants and the jobs that it waited for.
    connection.execute(update(job).where(job.c.prev_job_id == id).values(prev_job_id=None))
    own = select(semaphore.c.semaphore_id).where(semaphore.c.dependent_job_id == id)
    for closed in connection.scalars(own).all():
        controls = job.c.controlled_semaphore_id == closed
        connection.execute(update(job).where(controls).values(controlled_semaphore_id=None))
    for table in (result, job_progress, log_message):
        if table.name in pipeline.tables:
            connection.execute(delete(table).where(table.c.job_id == id))
    connection.execute(delete(semaphore).where(semaphore.c.dependent_job_id == id))
    connection.execute(delete(job).where(job.c.job_id == id))
    _count(connection, pipeline, found.analysis_id, {found.status: -1})


def _count(connection: Connection, pipeline: _Pipeline, analysis: int, changes: Mapping[str, int]) -> None:
    """Applies `changes`, which maps job statuses to differences, to the job counts of an analysis.

    The status LOADING makes eHive recount before it relies on the numbers.
    """
    if pipeline.has_triggers:
        return
    counts = Counter({"total_job_count": sum(changes.values())})
    counts.update({_COUNTED[status]: change for status, change in changes.items()})
    values: dict[str, ColumnElement[Any]] = {name: analysis_stats.c[name] + change for name, change in counts.items()}
    values["status"] = case((analysis_stats.c.status == "BLOCKED", "BLOCKED"), else_="LOADING")
    connection.execute(update(analysis_stats).where(analysis_stats.c.analysis_id == analysis).values(values))
