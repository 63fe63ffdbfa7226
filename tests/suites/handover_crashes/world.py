"""Runs a complete handover site on this machine: three lockd nodes, RabbitMQ, PostgreSQL for the jobs, MariaDB and a
folder for the databases, the service, and two workers.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.pool import NullPool

from lockd.workflows.jobs import Database, Jobs
from tests.suites.handover_crashes.databases import Place
from tests.support import databases, forking
from tests.support.cluster import ROOT, Cluster, running
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port
from tests.workflows.rabbitmq import RabbitMQ

WORKERS = 2


class Program:
    """A workflow service or a worker, such as `lockd handover serve`, with its settings in the environment."""

    def __init__(self, folder: Path, name: str, words: Sequence[str], environment: Mapping[str, str]) -> None:
        self.name, self.log = name, folder / f"{name}.log"
        self._words, self._environment = words, environment
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self._process = forking.start(
                [sys.executable, "-m", "tests.workflows.short_ttl", *self._words],
                ["lockd.workflows.serving.main"],
                cwd=ROOT,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill(self) -> None:
        assert self._process is not None
        self._process.kill()
        self._process.wait(TIMEOUT_S)


@dataclass
class World:
    """The running servers of a trial.

    `places` pairs each location of sources with a location of targets. Each function in `victims` kills one process
    and returns a function that starts it again.
    """

    cluster: Cluster
    broker: RabbitMQ
    programs: list[Program]
    jobs: Jobs
    url: str
    metadata_uri: str
    places: list[tuple[Place, Place]]
    victims: dict[str, Callable[[], Callable[[], None]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.victims = {program.name: partial(_killed, program.kill, program.start) for program in self.programs}
        self.victims |= {"rabbitmq": partial(_killed, self.broker.kill, self.broker.start), "leader": self._kill_leader}

    def _kill_leader(self) -> Callable[[], None]:
        leader = self.cluster.wait_until_healthy()
        return _killed(lambda: self.cluster.kill(leader), lambda: self.cluster.start(leader))


def _killed(kill: Callable[[], object], start: Callable[[], None]) -> Callable[[], None]:
    kill()
    return start


@contextmanager
def made(folder: Path) -> Iterator[World]:
    """Starts all servers and workers, and stops them afterwards."""
    with ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "lockd", 3))
        broker = stack.enter_context(RabbitMQ(folder / "rabbitmq"))
        jobs_uri = empty_database(stack.enter_context(databases.postgresql()))
        port = free_port()
        stack.enter_context(databases.mariadb(port))
        server = Place(f"mysql://root@127.0.0.1:{port}/")
        staging = folder / "staging"
        staging.mkdir()
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "LOCKD_ENDPOINTS": ",".join(cluster.endpoints()),
            "LOCKD_CONFIG": os.devnull,
            "JOBS_URI": jobs_uri,
            "BROKER_URI": broker.url,
            "STAGING_URI": f"sqlite:///{staging}/",
            "META_URI": f"sqlite:///{folder}/metadata.db",
            "ENS_RELEASE": "100",
        }
        grpc, http = free_port(), free_port()
        database = Database(jobs_uri)
        stack.callback(database.close)
        serve = ["handover", "serve", "--listen", f"127.0.0.1:{grpc}", "--http", f"127.0.0.1:{http}"]
        programs = [Program(folder, "service", serve, environment)]
        programs += [
            Program(folder, f"worker-{number}", ["handover", "worker"], environment) for number in range(1, WORKERS + 1)
        ]
        for program in programs:
            program.start()
            stack.callback(program.kill)
        places = [(Place(f"sqlite:///{folder}/sources/"), Place(f"sqlite:///{staging}/")), (server, server)]
        url = f"http://127.0.0.1:{http}"
        yield World(cluster, broker, programs, Jobs(database), url, environment["META_URI"], places)


def empty_database(server: str) -> str:
    with create_engine(server, poolclass=NullPool, isolation_level="AUTOCOMMIT").connect() as connection:
        connection.execute(text("CREATE DATABASE jobs"))
    return make_url(server).set(database="jobs").render_as_string(hide_password=False)
