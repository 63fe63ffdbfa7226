"""Tests that job databases which release 0.11 created on a server are converted, and still work with that release."""

import json
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Connection, create_engine
from sqlalchemy.pool import NullPool
from structlog.testing import capture_logs

from lockd.workflows.databases import Address
from lockd.workflows.jobs import Database, Jobs, Submission, database, migration
from tests.compatibility.released import as_released, unpack_code
from tests.support.eventually import eventually
from tests.workflows.jobs.empty import create_database, empty_database

pytestmark = pytest.mark.external

SPEC = {"fractions": [n / 255 for n in range(235, 255)], "a": "🐟"}
PROGRAM = """
import json, sys
from lockd.workflows.jobs import Database, Jobs, Level, Submission
from lockd.workflows.jobs.claims import Claim, Delivery, NewReport

jobs = Jobs(Database(sys.argv[1]))
for state in ("QUEUED", "RUNNING", "FAILED", "SUCCEEDED"):
    job = jobs.submit("event", Submission({"name": "\\U0001f41f", "half": 0.5}, {"genome": "\\xe4"}))
    claim = Claim(jobs.database, job.number, 1)
    claim.take(0)
    claim.write({"state": state, "memory": {"n": 1}}, [NewReport(Level.INFO, "\\xe4", [Delivery("mail", {})])])
jobs.delete("event", job.id)
print(json.dumps([[job.id, job.state, job.spec, job.memory, job.message] for job in jobs.list().jobs]))
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_code("44382b68", tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module", params=["mysql8", "mariadb"])
def server(request: pytest.FixtureRequest) -> str:
    found: Address = request.getfixturevalue(request.param)
    return found.uri.replace("mysql:", "mariadb+pymysql:", 1) if request.param == "mariadb" else found.uri


@pytest.fixture(scope="module")
def before(release: Path, server: str) -> object:
    """Lets the release fill the database `released`, and returns the jobs as it sees them."""
    return run_release(release, create_database(server, "released", "CHARACTER SET latin1"))


@pytest.fixture
def uri(server: str, before: object) -> Iterator[str]:
    """Yields the URI of a copy of the release's database."""
    with empty_database(server, "CHARACTER SET latin1") as made:
        with create_engine(made, poolclass=NullPool).begin() as connection:
            for table in connection.exec_driver_sql("SHOW TABLES FROM released").scalars().all():
                connection.exec_driver_sql(f"CREATE TABLE {table} LIKE released.{table}")
                connection.exec_driver_sql(f"INSERT INTO {table} SELECT * FROM released.{table}")
        yield made


def run_release(release: Path, uri: str) -> object:
    """Lets the release add jobs, and returns all jobs as it sees them."""
    return json.loads(subprocess.check_output([*as_released(release), sys.executable, "-c", PROGRAM, uri]))


def listed(jobs: Jobs) -> object:
    return [[job.id, job.state, job.spec, job.memory, job.message] for job in jobs.list().jobs]


def is_converted(opened: Database) -> bool:
    with opened.reading() as connection:
        return not migration.pending_statements(connection)


def test_converted_database_keeps_its_jobs_and_is_shared_with_the_release(
    release: Path, before: object, uri: str
) -> None:
    with closing(Database(uri)) as opened:
        jobs = Jobs(opened)
        assert is_converted(opened)
        assert listed(jobs) == before
        assert len(jobs.list(labels={"genome": "ä"}).jobs) == 3
        assert json.dumps(jobs.submit("event", Submission(SPEC, id="new")).spec) == json.dumps(SPEC)
        assert "🐟" in jobs.cancel("event", "new", by="🐟").message
        assert run_release(release, uri) == listed(jobs)


def test_database_that_is_being_backed_up_works_and_is_converted_at_the_next_start(
    before: object, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "MIGRATION_WAIT_S", 1)
    with create_engine(uri, poolclass=NullPool).begin() as backup, capture_logs() as logs:
        backup.exec_driver_sql("SELECT id FROM lockd_jobs")
        with closing(Database(uri)) as opened:
            assert not is_converted(opened)
            assert listed(Jobs(opened)) == before
            assert Jobs(opened).submit("event", Submission({"n": 1})).spec == {"n": 1}
    [warning] = [each for each in logs if each["log_level"] == "warning"]
    assert warning["statement"].startswith("ALTER TABLE lockd_jobs MODIFY")
    with closing(Database(uri)) as opened:
        assert is_converted(opened)


def test_start_waits_for_a_conversion_that_outlasts_its_timeouts(
    before: object, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "MIGRATION_WAIT_S", 1)
    engine = create_engine(uri.replace("mariadb+", "mysql+"), poolclass=NullPool)
    is_running = migration.is_running
    with engine.connect() as other, ThreadPoolExecutor(1) as thread, engine.connect() as reader:
        conversion = migration.pending_statements(other)[-1]
        reader.exec_driver_sql("SELECT id FROM lockd_jobs")  # The conversion cannot end before this transaction.
        thread.submit(other.exec_driver_sql, conversion)
        eventually(lambda: is_running(reader, conversion))

        def check_and_let_it_end(connection: Connection, statement: str) -> bool:
            found = is_running(connection, statement)
            reader.rollback()
            return found

        monkeypatch.setattr(migration, "is_running", check_and_let_it_end)
        with capture_logs() as logs, closing(Database(uri)) as opened:
            assert is_converted(opened)
            assert listed(Jobs(opened)) == before
    assert not [each for each in logs if each["log_level"] == "warning"]
