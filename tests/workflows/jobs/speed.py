"""Fixtures that take the waiting and the repeated work out of tests of the job engine."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine

from lockd.workflows.jobs import database, pool, retry
from tests.support.databases import scratch_folder


class CompiledStatements:
    """A cache that several SQLite engines can share. SQLAlchemy's keys begin with each engine's own dialect object."""

    def __init__(self) -> None:
        self._compiled: dict[tuple[object, ...], object] = {}

    def get(self, key: tuple[object, ...]) -> object:
        return self._compiled.get(key[1:])

    def __setitem__(self, key: tuple[object, ...], compiled: object) -> None:
        self._compiled[key[1:]] = compiled


_statements: Any = CompiledStatements()


@pytest.fixture(autouse=True)
def statements_compiled_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps each test's new job database in SQLite from compiling all statements again."""

    def create(*arguments: Any, **options: Any) -> Engine:
        engine = create_engine(*arguments, **options)
        if engine.name == "sqlite":
            engine.update_execution_options(compiled_cache=_statements)
        return engine

    monkeypatch.setattr(database, "create_engine", create)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Yields a folder that is in memory if possible, since SQLite syncs each of a job's many commits."""
    with scratch_folder("jobs-") as folder:
        yield Path(folder).resolve()


@pytest.fixture
def prompt_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes worker pools poll, and try again after an error, in a fifth of their usual time."""
    for name in ("POLL_S", "ORPHAN_SEARCH_S", "SKIP_TAKEN_S"):
        monkeypatch.setattr(pool, name, getattr(pool, name) / 5)
    monkeypatch.setattr(retry, "DELAY_MIN_S", retry.DELAY_MIN_S / 5)
    defaults = pool.WorkerPool.__init__.__kwdefaults__
    assert defaults
    monkeypatch.setitem(defaults, "search_interval", pool.POLL_S)
