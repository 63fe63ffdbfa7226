"""The entry points of a workflow service and of its workers, which construct and connect all components.

A service reads its settings, opens the job database, listens on its ports and then starts its workers. On shutdown it
stops accepting calls, finishes those in flight, and then stops the running steps. That releases their locks, and the
jobs resume at the next start.
"""

import asyncio
import os
import signal
from collections.abc import Callable, Iterable, Mapping
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

import structlog

from lockd.access.caller import Caller
from lockd.config.values import address
from lockd.listeners import CannotListen
from lockd.machine.commands import Role
from lockd.metrics.calls import Calls
from lockd.workflows import event, handover, settings
from lockd.workflows.databases import BadAddress
from lockd.workflows.jobs import Database, DatabaseDown, Jobs, WrongDatabase
from lockd.workflows.reports import Reports
from lockd.workflows.serving import listen_settings, rest_events, rest_handovers
from lockd.workflows.serving.callers import Callers, Everybody, Holders
from lockd.workflows.serving.events import EventCalls
from lockd.workflows.serving.handovers import Handovers, reportable
from lockd.workflows.serving.health import Condition
from lockd.workflows.serving.job_api import Desk, Reject
from lockd.workflows.serving.listen_settings import Place
from lockd.workflows.serving.pages import EVENTS, HANDOVERS
from lockd.workflows.serving.server import Offer, Server
from lockd.workflows.settings import BadSetting, Common
from lockd.workflows.steps import Workflow
from lockd.workflows.worker_main import work_until_stopped, workers_of_service
from lockd_client.errors import InvalidArgument

Kind = Literal["handover", "event"]

Make = Callable[[Desk, Callers, Condition, Reject], Offer]

PORTS: Mapping[Kind, int] = {"handover": 2180, "event": 2190}

EXIT_OK, EXIT_UNAVAILABLE, EXIT_CONFIG = 0, 69, 78

log = structlog.get_logger("lockd.workflows")


def names(kind: Kind) -> dict[str, str]:
    """Maps the name of each setting of a service to its help text."""
    own = handover.NAMES if kind == "handover" else event.settings.NAMES
    return {**own, **settings.NAMES, **listen_settings.NAMES}


class _Work(NamedTuple):
    """The components that both a service and its separate workers need. `make` builds the service's API."""

    common: Common
    jobs: Jobs
    workflow: Workflow
    make: Make


def serve(kind: Kind, config: Path | None, options: Mapping[str, Any], data_dir: Path | None) -> int:
    """Runs a service until SIGTERM or SIGINT, and returns the exit code. Errors are logged."""

    def run() -> None:
        values, folder = _gathered(kind, config, options, data_dir)
        place = Place.of(values, PORTS[kind])
        _warn(place.warnings)
        asyncio.run(_serve(kind, _work(kind, values, folder), place))

    return _ended(run)


def worker(kind: Kind, config: Path | None, options: Mapping[str, Any], data_dir: Path | None) -> int:
    """Runs a worker for a service on another machine until SIGTERM or SIGINT, and returns the exit code."""

    def run() -> None:
        work = _work(kind, *_gathered(kind, config, options, data_dir))
        if work.common.jobs_uri.startswith("sqlite"):
            raise BadSetting(
                "jobs_uri is a SQLite file, which workers on other machines cannot share: give the service and all "
                "workers one PostgreSQL, MySQL or MariaDB database"
            )
        work_until_stopped(work.jobs, work.workflow, work.common)
        log.info("stopped")

    return _ended(run)


def _ended(run: Callable[[], None]) -> int:
    """Calls `run` and returns the exit code for its outcome. Configuration and startup errors are logged."""
    try:
        run()
    except (BadSetting, BadAddress, InvalidArgument, WrongDatabase) as error:
        log.error(error.last_error if isinstance(error, InvalidArgument) else str(error))
        return EXIT_CONFIG
    except CannotListen as error:
        log.error(f"{error} (see --listen and --http)")
        return EXIT_UNAVAILABLE
    except DatabaseDown as error:
        log.error(str(error))
        return EXIT_UNAVAILABLE
    return EXIT_OK


def _gathered(
    kind: Kind, config: Path | None, options: Mapping[str, Any], data_dir: Path | None
) -> tuple[dict[str, Any], Path]:
    """Returns the raw settings by name and the data directory, which it creates. Raises BadSetting."""
    known = names(kind)
    for name in options:
        if name not in known:
            near = get_close_matches(name, known, n=1)
            hint = f"did you mean {near[0]}?" if near else f"`lockd {kind} serve --settings` shows all"
            raise BadSetting(f"there is no setting {name}; {hint}")
    values = settings.gather(known, options=options, environ=os.environ, file=config)
    folder = data_dir or settings.state_folder(os.environ, kind)
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise BadSetting(f"{folder}: {error.strerror}; choose another with --data-dir") from None
    return values, folder


def _work(kind: Kind, values: Mapping[str, Any], folder: Path) -> _Work:
    """Validates the settings, opens the job database, and builds the workflow."""
    common = Common.of(values, folder)
    if kind == "handover":
        own = handover.Settings.of(values, folder)
        _warn(own.warnings)
        return _Work(common, Jobs(Database(common.jobs_uri)), handover.build_workflow(own), handover_service(own))
    lookups = event.Settings.of(values)
    _warn(lookups.warnings)
    jobs = Jobs(Database(common.jobs_uri))
    events = event.Events(lookups, jobs, common.lockd.client())
    return _Work(common, jobs, event.build_workflow(events), event_service(events))


def handover_service(settings: handover.Settings) -> Make:
    """Returns a function that builds the API and pages of the handover service."""

    def make(desk: Desk, callers: Callers, condition: Condition, reject: Reject) -> Offer:
        async def report_bad_request(caller: Caller, given: Mapping[str, str], reason: str) -> None:
            callers.check(caller, Role.LOCK)
            await desk.look(lambda: reject(reportable(given), reason))

        rest = rest_handovers.Rest(settings.release, report_bad_request)
        return Offer(
            api=rest_handovers.API,
            implementation=Handovers(desk, settings, callers, condition, reject),
            older=rest.routes,
            overrides=rest.overrides,
            console=HANDOVERS,
        )

    return make


def event_service(events: event.Events) -> Make:
    """Returns a function that builds the API and pages of the event service."""

    def make(desk: Desk, callers: Callers, condition: Condition, reject: Reject) -> Offer:
        calls = EventCalls(desk, events, callers, condition, reject)
        return Offer(
            api=rest_events.API,
            implementation=calls,
            older=partial(rest_events.routes, calls),
            overrides=partial(rest_events.overrides, calls),
            console=EVENTS,
        )

    return make


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        log.warning(warning)


async def _serve(kind: Kind, work: _Work, place: Place) -> None:
    """Starts the listeners, the report sender and the workers, and stops them on SIGTERM or SIGINT."""
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    reports = Reports(work.jobs.database, work.common)
    workers = workers_of_service(work.jobs, work.workflow, work.common, reports)
    desk = Desk(work.jobs)
    callers = Holders(work.common.lockd) if place.asks else Everybody()
    condition = Condition(kind, work.jobs, lambda: workers.trouble, Calls(), desk.looks, callers)

    def reject(given: Mapping[str, Any], why: str) -> None:
        reports.reject(kind, given, f"{kind.capitalize()} failed: {why}")

    server = Server(work.make(desk, callers, condition, reject), place, callers, condition)
    await server.start()
    reports.start()
    workers.start()
    log.info(
        "serving",
        kind=kind,
        grpc=address(place.grpc[0], server.grpc_port),
        http=address(place.http[0], server.http_port),
        jobs=work.jobs.database.shown,
        tls=place.tls is not None,
        tokens=place.asks,
    )
    try:
        await stop.wait()
    finally:
        log.info("stopping")
        await server.stop()
        if not await asyncio.to_thread(workers.stop):
            log.warning("a step did not stop in time; its job will resume at the next start")
        await asyncio.to_thread(reports.stop)
        desk.close()
        log.info("stopped")
