"""Tests that the work of listing jobs does not grow with the history. It is counted in SQLite's instructions."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from sqlalchemy import event

from lockd.workflows.jobs import Database, Jobs, State
from tests.workflows.jobs.history import add_finished_jobs

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def histories(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Jobs]]:
    """Yields stores with 1,500 and 15,000 jobs, of which only the oldest ten have failed."""
    with ExitStack() as stack:
        stores = []
        for count in (1500, 15_000):
            database = stack.enter_context(closing(Database(f"sqlite:///{tmp_path_factory.mktemp('jobs')}/jobs.db")))
            add_finished_jobs(database, count, lambda number: number <= 10)
            stores.append(Jobs(database))
        yield stores


def instructions(jobs: Jobs, filters: dict[str, Any]) -> int:
    ticks: list[None] = []

    def count(driver: Any, *_: object) -> None:
        driver.set_progress_handler(lambda: ticks.append(None), 1)

    with jobs.database.reading() as connection:
        engine = connection.engine
    event.listen(engine, "checkout", count)
    assert jobs.list(kind="event", **filters).jobs
    event.remove(engine, "checkout", count)
    return len(ticks)


@pytest.mark.parametrize(
    "filters",
    [
        {},
        {"states": [State.FAILED]},
        {"labels": {"process": "dump"}},
        {"labels": {"process": "dump"}, "before": 1200},
        {"labels": {"process": "dump", "job": "2"}},
        {"labels": {"job": "2", "process": "dump"}},
        {"labels": {"process": "dump"}, "states": [State.FAILED, State.RUNNING]},
        {"labels": {"process": "dump"}, "states": [State.SUCCEEDED]},
        {"labels": {"job": "20"}, "states": [State.SUCCEEDED]},
    ],
    ids=str,
)
def test_listing_does_no_more_work_in_a_longer_history(histories: list[Jobs], filters: dict[str, Any]) -> None:
    short, long = histories
    assert 0 < instructions(long, filters) < 1.2 * instructions(short, filters)
