"""Finds the newest jobs that have certain states and labels, without reading the others.

Each condition has an index that returns job numbers in order. A query walks the index of the rarest condition, and
looks up the others for each number. That choice is not left to the database, whose statistics may be missing or say
nothing about single values. Only numbers are sorted, because one row can exceed MySQL's sort buffer.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

from sqlalchemy import Connection, Select, String, bindparam, func, select, true, union_all

from lockd.workflows.jobs import tables
from lockd.workflows.jobs.rows import COLUMNS, job_of
from lockd.workflows.jobs.texts import label_key
from lockd.workflows.jobs.values import Job, State

SAMPLE = 500  # This many entries of an index show how rare its condition is.

_NUMBER_MAX = 2**63 - 1
_SEPARATOR = "[-_ .,:/()]+"
_jobs = tables.jobs


class Containing(NamedTuple):
    """Matches the labels that contain a text. That reads the label's index for all jobs.

    Case is ignored, and so is the punctuation between words. A genus may be abbreviated, as in `M. musculus`.
    An underscore at either end still has to be there, so that `core_11_` does not find release 110.
    """

    text: str

    def pattern(self, key: Callable[[str], str] = str) -> str:
        """Returns a regular expression that Python and all job databases read alike. `key` converts each word."""
        text, start = " ".join(self.text.split()), ""
        if abbreviated := re.fullmatch(r"([A-Za-z])\.[ _]?([A-Za-z]{2}.*)", text):
            text, start = abbreviated[2], f"^{abbreviated[1]}.*{_SEPARATOR}"
        words = [re.escape(key(word)) for word in re.split(_SEPARATOR, text) if word]
        before, after = (_SEPARATOR if edge == "_" else "" for edge in (text[:1], text[-1:]))
        return start + (before + _SEPARATOR.join(words) + after if words else before or ".")

    def matches(self, label: str) -> bool:
        return re.search(self.pattern().lower(), label.lower()) is not None


class AnyCase(NamedTuple):
    """Matches the labels that differ from a text at most in case. That reads the label's index for all jobs."""

    text: str

    def pattern(self, key: Callable[[str], str]) -> str:
        return f"^{re.escape(key(self.text))}$"


type Wanted = str | Containing | AnyCase


def newest(
    connection: Connection,
    kind: str | None,
    states: Collection[State],
    labels: Mapping[str, Wanted],
    *,
    before: int,
    limit: int,
) -> list[Job]:
    """Returns up to `limit` jobs, newest first, as they all were at one moment. See Jobs.list() for the arguments."""
    unknown = _unknown_states(connection, kind) if State.FAILED in states else ()
    # Each state gets its own walk, because the index returns jobs in order only within one state.
    by_state = [_in_state(kind, state) for state in sorted({*states, *unknown})] or [_in_state(kind, None)]
    by_label = [_with_label(name, is_pattern=not isinstance(value, str)) for name, value in labels.items()]
    values: dict[str, Any] = {f"label_{name}": _parameter(connection, value) for name, value in labels.items()}
    values |= {"before": before or _NUMBER_MAX, "sample": SAMPLE, "limit": limit}
    conditions = (*by_label, *by_state)
    reach = dict(zip(conditions, connection.execute(_sample(conditions), values).one(), strict=True)) if labels else {}
    walks = tuple(tuple(sorted([*by_label, in_state], key=lambda each: reach.get(each) or 0)) for in_state in by_state)
    rows = connection.execute(_page(walks), values)
    return sorted(map(job_of, rows), key=lambda job: job.number, reverse=True)


def _parameter(connection: Connection, value: Wanted) -> str:
    key = partial(label_key, connection)
    return key(value) if isinstance(value, str) else value.pattern(key)


# The queries are cached, because building one takes SQLAlchemy longer than running it takes the database.


@lru_cache
def _page(walks: tuple[tuple[Select[Any], ...], ...]) -> Select[Any]:
    """Selects the newest jobs that meet all conditions of any walk. Each walk lists its rarest condition first."""
    found = [_descending(_intersect(rarest, others)).limit(bindparam("limit")).subquery() for rarest, *others in walks]
    merged = union_all(*(each.select() for each in found)).subquery()
    page = select(merged).order_by(merged.c[0].desc()).limit(bindparam("limit")).subquery()
    return select(*COLUMNS).join_from(page, _jobs, _jobs.c.number == page.c[0])


@lru_cache
def _in_state(kind: str | None, state: str | None) -> Select[Any]:
    query = select(_jobs.c.number)
    if kind is not None:
        query = query.where(_jobs.c.kind == kind)
    if state is not None:
        query = query.where(_jobs.c.state == state)
    return query


@lru_cache
def _with_label(name: str, *, is_pattern: bool) -> Select[Any]:
    labels, wanted = tables.labels.alias(), bindparam(f"label_{name}", type_=String)
    matches = labels.c.value == wanted
    if is_pattern:  # The database converts both sides, because SQLite knows the case only of ASCII letters.
        matches = func.lower(labels.c.value).regexp_match(func.lower(wanted))
    return select(labels.c.job).where(labels.c.name == name, matches)


@lru_cache
def _sample(conditions: tuple[Select[Any], ...]) -> Select[Any]:
    """Selects the job number that each condition reaches after SAMPLE matches. The rarest has the lowest, or none."""
    return select(*(_descending(each).offset(bindparam("sample")).limit(1).scalar_subquery() for each in conditions))


def _descending(numbers: Select[Any]) -> Select[Any]:
    number = numbers.selected_columns[0]
    return numbers.where(number < bindparam("before")).order_by(number.desc())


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
