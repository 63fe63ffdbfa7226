"""Fixtures for a job database, and for report senders that poll and retry quickly."""

# ruff: noqa: F811  # Fixtures are imported, and then named as arguments.

from collections.abc import Iterator
from pathlib import Path

import pytest

from lockd.workflows.jobs import Database
from lockd.workflows.reports import outbox, sender
from tests.workflows.jobs.speed import statements_compiled_once, tmp_path  # noqa: F401  # fixtures


@pytest.fixture
def database(tmp_path: Path) -> Iterator[Database]:
    database = Database(f"sqlite:///{tmp_path}/jobs.db")
    yield database
    database.close()


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sender, "POLL_S", 0.02)
    monkeypatch.setattr(sender, "backoff_delay", lambda _failures: 0.02)
    monkeypatch.setattr(outbox, "RETRY_MAX_MS", 50)
