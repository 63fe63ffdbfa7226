"""Runs the Django and FastAPI guides as real projects, under gunicorn and with PostgreSQL."""

import http.client
import signal
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice, product
from pathlib import Path

import pytest
from sqlalchemy import NullPool, create_engine, text

from lockd_client import LockdClient
from tests.client.frameworks.guides import DJANGO, INVOICES, IS_FULL_SIZE, Project, finish
from tests.support.databases import postgresql
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.support.servers import serving

pytestmark = [pytest.mark.external, pytest.mark.slow]

REQUESTS = 2000 if IS_FULL_SIZE else 27
WORKERS = 4 if IS_FULL_SIZE else 2
CALLERS = 16
CUSTOMERS = ("ada", "bob", "cy")
EXAMPLE_TEST = pytest.mark.long("runs a guide's example test, whose features tests/testing covers")
THREADS, UVICORN = ("--threads", "4"), ("--worker-class", "uvicorn_worker.UvicornWorker")


@pytest.fixture(scope="module")
def database() -> Iterator[str]:
    with postgresql() as url:
        yield url


@pytest.fixture
def django(tmp_path: Path, endpoints: str, database: str) -> Project:
    with create_engine(database, poolclass=NullPool).begin() as connection:
        connection.execute(text("DROP SCHEMA public CASCADE; CREATE SCHEMA public"))
    project = Project(tmp_path, "python/web.md#Django", endpoints, DJANGO)
    project.environment["POSTGRESQL"] = database.rpartition("=")[2]
    return project


@pytest.fixture
def fastapi(tmp_path: Path, endpoints: str) -> Project:
    return Project(tmp_path, "python/web.md#FastAPI", endpoints, {"invoices.py": INVOICES})


def check_under_gunicorn(project: Project, observer: LockdClient, options: list[str], routes: list[str]) -> None:
    """Sends requests for a few contended names, and checks that each succeeded and had its lock to itself."""
    port, log = free_port(), project.folder / "log"
    command = [sys.executable, "-m", "gunicorn", "--preload", "--no-control-socket", "--bind", f"127.0.0.1:{port}"]
    command += ["--workers", str(WORKERS), "--timeout", "0", *options]
    paths = list(islice(cycle(f"{route}/{name}" for route, name in product(routes, CUSTOMERS)), REQUESTS))

    def post(path: str) -> int:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        try:
            connection.request("POST", path)
            return connection.getresponse().status
        finally:
            connection.close()

    def has_booted() -> bool:
        return log.read_text().count("Booting worker") >= WORKERS

    with (
        serving(command, project.folder, has_booted, ended_by=signal.SIGTERM, env=project.environment),
        ThreadPoolExecutor(CALLERS) as callers,
    ):
        statuses = Counter(callers.map(post, paths))
    assert statuses == {204: REQUESTS}, log.read_text()
    assert log.read_text().count("Booting worker") == WORKERS, log.read_text()
    assert "Traceback" not in log.read_text(), log.read_text()
    assert project.records("overlaps") == []
    tokens = defaultdict[str, list[int]](list)
    for name, *token in project.records("done"):
        tokens[name] += map(int, token)
    assert sum(map(len, tokens.values())) == sum(not path.startswith("/order") for path in paths)
    assert all(each == sorted(set(each)) for each in tokens.values())
    assert list(observer.list()) == []


@pytest.mark.parametrize(
    "options", [[*THREADS, "application:wsgi"], [*UVICORN, "application:asgi"]], ids=["wsgi", "asgi"]
)
def test_django_views_exclude_each_other_under_gunicorn(
    django: Project, observer: LockdClient, options: list[str]
) -> None:
    django.run("django", "migrate")
    check_under_gunicorn(django, observer, options, ["/blocking", "/async", "/order"])


def test_fastapi_routes_exclude_each_other_under_gunicorn(fastapi: Project, observer: LockdClient) -> None:
    check_under_gunicorn(fastapi, observer, [*UVICORN, "main:app"], ["/invoices", "/blocking/invoices"])


@EXAMPLE_TEST
def test_example_test_in_the_fastapi_guide_passes(fastapi: Project) -> None:
    fastapi.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    assert "1 passed" in fastapi.run("pytest", "-p", "lockd.testing.plugin", "-p", "no:cacheprovider")


@EXAMPLE_TEST
def test_example_test_in_the_django_guide_passes_without_a_cluster(tmp_path: Path) -> None:
    project = Project(tmp_path, "python/web.md#Django", f"127.0.0.1:{free_port()}", DJANGO)
    assert "Ran 1 test" in project.run("django", "test")


def test_two_migrations_run_one_after_the_other(django: Project, observer: LockdClient) -> None:
    django.append("paused", "")
    replicas = [django.start("django", "migrate") for _ in range(2)]
    try:
        eventually(lambda: django.records("begun") and observer.get("shop/migrate/postgres").waiters)
    finally:
        (django.folder / "paused").unlink()
        first, second = sorted(map(finish, replicas), key=lambda output: "Waiting" in output)
    assert "Applying shop.0001_initial... OK" in first
    assert "Waiting for the lock 'shop/migrate/postgres', which " in second
    assert "No migrations to apply" in second
    assert django.records("done") == [["migration"]]
    assert list(observer.list()) == []


def test_a_migration_that_has_lost_its_lock_is_rolled_back(django: Project) -> None:
    django.append(
        "shop/migrations/0001_initial.py",
        """
def lose(apps, editor):
    import inspect
    from lockd_client.django import get_client

    lock = next(f.frame.f_locals["self"].lock for f in inspect.stack(0) if f.function == "handle")
    lock._holding._mark_ended(lock._holding.lease)

Migration.operations.append(migrations.RunPython(lose))
""",
    )
    assert "shop/migrate/postgres" in finish(django.start("django", "migrate"), code=75)
    assert "[ ] 0001_initial" in django.run("django", "showmigrations")


def test_example_command_in_the_django_guide_runs_once_when_started_twice(
    tmp_path: Path, endpoints: str, observer: LockdClient
) -> None:
    project = Project(
        tmp_path, "python/web.md#Django", endpoints, DJANGO, {"lock_at_least = 50": "lock_at_least = 500"}
    )
    assert [project.run("django", "send_reminders") for _ in range(2)] == ["", ""]
    assert project.records("sent") == [["ada"], ["bob"]]
    (holder,) = observer.holders("shop/command/send_reminders")
    observer.unlock(holder.token)
