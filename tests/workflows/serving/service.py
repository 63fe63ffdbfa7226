"""Runs a workflow service in the test process, on loopback ports and without workers."""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import structlog
from sqlalchemy import insert, update

from lockd.serving.metrics.calls import CallMetrics
from lockd.workflows import handover
from lockd.workflows.jobs import Database, Jobs, Level, State, tables
from lockd.workflows.jobs.store import update_job
from lockd.workflows.serving.callers import Callers
from lockd.workflows.serving.health import ServiceHealth
from lockd.workflows.serving.job_api import JobApi
from lockd.workflows.serving.listen_settings import ListenSettings
from lockd.workflows.serving.main import ServiceFactory, handover_service
from lockd.workflows.serving.server import Server
from lockd.workflows.settings import LockdSettings
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

CONSOLE = "https://locks.example/ui/"


class Service(NamedTuple):
    """A running service and its clients. `rejected` collects the reasons reported for rejected submissions."""

    http: httpx.AsyncClient
    server: Server
    jobs: Jobs
    rejected: list[str]

    def report(self, token: str, level: Level, message: str) -> None:
        """Adds a report to a handover, as its worker would."""
        job = self.jobs.get("handover", token)
        now = round(time.time() * 1000)
        with self.jobs.database.writing() as connection:
            row = {"job": job.number, "level": level, "message": message, "time_ms": now}
            connection.execute(insert(tables.reports).values(row))
            change = {"message": message, "revision": job.revision + 1, "changed_ms": now}
            connection.execute(update(tables.jobs).where(tables.jobs.c.number == job.number).values(change))

    def run(self, token: str, step: str, message: str) -> None:
        """Shows a handover as running, with a message that is not a report, as its worker would."""
        with self.jobs.database.writing() as connection:
            number = self.jobs.get("handover", token).number
            update_job(connection, number, state=State.RUNNING, step=step, message=message)


@asynccontextmanager
async def serving(
    folder: Path,
    *,
    kind: str = "handover",
    make: ServiceFactory | None = None,
    callers: Callers | None = None,
    place: Mapping[str, Any] | None = None,
    lockd: LockdSettings | None = None,
) -> AsyncIterator[Service]:
    """Runs a service whose files and `staging` folder are in `folder`. It serves handovers unless `make` is given."""
    if make is None:
        (folder / "staging").mkdir(exist_ok=True)
        make = handover_service(handover.Settings.of({"staging_uri": f"sqlite:///{folder}/staging/"}, folder))
    rejected: list[str] = []
    jobs = Jobs(Database(f"sqlite:///{folder}/jobs.db"))
    desk, callers = JobApi(jobs), callers or Callers()
    condition = ServiceHealth(kind, jobs, lambda: "", CallMetrics(), desk.health_thread, callers)
    condition.lockd_console = CONSOLE
    offer = make(desk, callers, condition, lambda _given, said: rejected.append(said))
    listen = ListenSettings.of({"grpc_listen": "127.0.0.1:0", **(place or {})}, 0)
    server = Server(offer, listen, callers, condition, lockd or LockdSettings(endpoints=(f"127.0.0.1:{free_port()}",)))
    await server.start()
    try:
        base = f"http://127.0.0.1:{server.http_port}"
        async with httpx.AsyncClient(base_url=base, timeout=TIMEOUT_S, trust_env=False) as http:
            yield Service(http, server, jobs, rejected)
    finally:
        await server.stop()
        desk.close()
        jobs.database.close()


@contextmanager
def started(folder: Path, **options: Any) -> Iterator[Service]:
    """Runs serving() in a thread, for blocking tests. Only that thread may use the service's `http` client."""
    ready: list[Service] = []
    loop = asyncio.new_event_loop()
    begun, ends = threading.Event(), asyncio.Event()

    async def serve() -> None:
        async with serving(folder, **options) as service:
            ready.append(service)
            begun.set()
            await ends.wait()

    def run() -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                runner.run(serve())
        finally:
            begun.set()

    thread = threading.Thread(target=run, name="service")
    before = structlog.get_config()  # a node in this process may have configured it
    structlog.reset_defaults()
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # keeps the log out of the captured output
    thread.start()
    begun.wait(TIMEOUT_S)
    try:
        yield ready[0]
    finally:
        if ready:
            loop.call_soon_threadsafe(ends.set)
        thread.join(TIMEOUT_S)
        structlog.configure(**before)
