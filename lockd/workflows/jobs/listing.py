"""Finds the newest jobs that have certain states and labels, without reading the others.

Each condition has an index that returns job numbers in order. A query walks the index of the rarest condition, and
looks up the others for each number. That choice is not left to the database, whose statistics may be missing or say
nothing about single values. Only numbers are sorted, because one row can exceed MySQL's sort buffer.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from sqlalchemy import Connection, Select, func, select, true, union_all

from lockd.workflows.jobs import tables
from lockd.workflows.jobs.rows import COLUMNS, job_of
from lockd.workflows.jobs.texts import label_key
from lockd.workflows.jobs.values import Job, State

SAMPLE = 500  # This many entries of an index show how rare its condition is.

_jobs = tables.jobs


def newest(
    connection: Connection,
    kind: str | None,
    states: Collection[State],
    labels: Mapping[str, str],
    *,
    before: int,
    limit: int,
) -> list[Job]:
    """Returns up to `limit` jobs, newest first, as they all were at one moment. See Jobs.list() for the arguments."""
    unknown = _unknown_states(connection, kind) if State.FAILED in states else ()
    # Each state gets its own walk, because the index returns jobs in order only within one state.
    by_state = [_in_state(kind, state) for state in sorted({*states, *unknown})] or [_in_state(kind, None)]
    by_label = [_with_label(name, label_key(connection, value)) for name, value in labels.items()]
    reach = _sample(connection, [*by_label, *by_state], before) if labels else dict.fromkeys(by_state, 0)
    walks = []
    for in_state in by_state:
        rarest, *others = sorted([*by_label, in_state], key=reach.__getitem__)
        walks.append(select(_descending(_intersect(rarest, others), before).limit(limit).subquery()))
    page = _descending(select(union_all(*walks).subquery()), 0).limit(limit).subquery()
    rows = connection.execute(select(*COLUMNS).join_from(page, _jobs, _jobs.c.number == page.c[0]))
    return sorted(map(job_of, rows), key=lambda job: job.number, reverse=True)


def _in_state(kind: str | None, state: str | None) -> Select[Any]:
    query = select(_jobs.c.number)
    if kind is not None:
        query = query.where(_jobs.c.kind == kind)
    if state is not None:
        query = query.where(_jobs.c.state == state)
    return query


def _with_label(name: str, key: str) -> Select[Any]:
    labels = tables.labels.alias()
    return select(labels.c.job).where(labels.c.name == name, labels.c.value == key)


def _descending(numbers: Select[Any], before: int) -> Select[Any]:
    number = numbers.selected_columns[0]
    return numbers.where(number < before if before else true()).order_by(number.desc())


def _sample(connection: Connection, conditions: Sequence[Select[Any]], before: int) -> dict[Select[Any], int]:
    """Returns the job number that each condition reaches after SAMPLE matches, or 0. The rarest has the lowest."""
    probes = [_descending(each, before).offset(SAMPLE).limit(1).scalar_subquery() for each in conditions]
    numbers = connection.execute(select(*probes)).one()
    return {condition: number or 0 for condition, number in zip(conditions, numbers, strict=True)}


def _intersect(numbers: Select[Any], others: Sequence[Select[Any]]) -> Select[Any]:
    """Keeps the numbers that the other queries select too. Unlike a join, a scalar subquery is never reordered."""
    for other in others:
        match = other.where(other.selected_columns[0] == numbers.selected_columns[0])
        numbers = numbers.where(match.scalar_subquery().is_not(None))
    return numbers


def _unknown_states(connection: Connection, kind: str | None) -> set[str]:
    """Returns the values of the column `state` that are not job states, as in a damaged row.

    It steps from one value to the next in the index, because DISTINCT would read an entry for every job.
    """
    query = select(func.min(_jobs.c.state)).where(true() if kind is None else _jobs.c.kind == kind)
    found = set()
    state = connection.scalar(query)
    while state is not None:
        found.add(state)
        state = connection.scalar(query.where(_jobs.c.state > state))
    return found - set(State)
