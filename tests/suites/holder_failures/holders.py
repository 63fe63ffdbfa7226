"""Starts each kind of holder as its users do, finds its processes, and reads whether it has claimed success."""

import json
import os
import sqlite3
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar
from urllib.error import URLError
from urllib.request import ProxyHandler, Request, build_opener

import psutil

from lockd_client import LockdClient
from tests.cli.running import WITH_HIDEPID
from tests.suites.holder_failures.plants import python_arguments
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

SHORT_TTL_S = 5
LONG_TTL_S = 600

_WRAPPER = 'trap : TERM INT HUP QUIT XCPU; "$@"; exit 0'
"""This script waits for its child whatever signal it gets, and then hides how the child ended."""


@dataclass(frozen=True)
class Setting:
    """What a holder is given.

    `name` is unique in the cluster, and `work` is the command line of work.py. `lasting` is the index of a lock that
    must not expire during the test, if the holder's TTL can be chosen. `output` is the file for stdout and stderr.
    """

    name: str
    folder: Path
    work: Sequence[str]
    environment: Mapping[str, str]
    output: Path
    lasting: int | None
    plant: str | None
    hides_processes: bool
    time_limit: int | None


class Holder(ABC):
    """A program that runs the work as a grandchild of its command, under the locks in `locks`."""

    roles: ClassVar[tuple[str, ...]]
    """The supervising processes, from the outermost to the command's parent."""
    lock_roles: ClassVar[tuple[str, ...]] = ("lock",)
    has_time_limit: ClassVar[bool] = False
    has_running_command: ClassVar[bool] = True
    locks: list[str]
    process: subprocess.Popen[bytes]

    def __init__(self, setting: Setting) -> None:
        self.setting = setting
        self.command = ["sh", "-c", _WRAPPER, "sh", "sh", "-c", _WRAPPER, "sh", *setting.work]

    @abstractmethod
    def start(self) -> None:
        """Starts the holder, and sets `process` and `locks`."""

    @abstractmethod
    def claims_success(self, client: LockdClient) -> bool:
        """Returns whether the work is recorded as done."""

    def has_settled(self) -> bool:
        """Returns whether the holder has drawn its conclusion from the attempt."""
        return self.process.poll() is not None

    def supervisors(self, work: psutil.Process) -> dict[str, psutil.Process]:
        """Maps each role to its process. It is empty until the processes are arranged as they should be."""
        ancestors = work.parents()
        chain = ancestors[: [each.pid for each in ancestors].index(self.process.pid) + 1][::-1]
        if len(chain) != len(self.roles) + self._shells():
            return {}
        found = dict(zip(self.roles, chain, strict=False))
        is_named = all(("watchdog" in role) == each.name().startswith("watchdog-") for role, each in found.items())
        return found if is_named else {}

    def _shells(self) -> int:
        """Returns the number of shells between the last supervising process and the work."""
        return 2

    def _spawn(self, command: Sequence[str]) -> None:
        if self.setting.hides_processes:
            command = [*WITH_HIDEPID, *command]
        with self.setting.output.open("wb") as output:
            self.process = subprocess.Popen(
                ["sh", "-c", 'ulimit -c 0; exec "$@"', "sh", *command],
                cwd=self.setting.folder,
                env={**self.setting.environment, "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "pyclient")])},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )


class PlainRun(Holder):
    """This holder is `lockd run --once`."""

    roles: ClassVar[tuple[str, ...]] = ("run", "watchdog")
    has_time_limit = True

    def start(self) -> None:
        self.locks = [f"{self.setting.name}/{role}" for role in self.lock_roles]
        lockd = [sys.executable, *python_arguments(self.setting.plant, is_service=False)]
        runs = []
        for index, lock in enumerate(self.locks):
            ttl = LONG_TTL_S if index == self.setting.lasting else SHORT_TTL_S
            limit = ["--time-limit", str(self.setting.time_limit)] if self.setting.time_limit and index == 0 else []
            runs += [*lockd, "run", lock, "--once", "key", "--ttl", str(ttl), *limit, "--"]
        self._spawn([*runs, *self.command])

    def claims_success(self, client: LockdClient) -> bool:
        return any(record and record.succeeded for record in (client.run_record(lock, "key") for lock in self.locks))


class NestedRun(PlainRun):
    """This holder is one `lockd run --once` inside another. The work needs both locks."""

    roles = ("run", "watchdog", "inner-run", "inner-watchdog")
    lock_roles = ("lock", "inner-lock")


class BackgroundRun(PlainRun):
    """This holder is a `lockd run --once` whose command has exited with 0, and left the work in the background."""

    has_running_command = False

    def start(self) -> None:
        self.command = ["sh", "-c", '"$@" &', "sh", *self.command]
        super().start()


class Service(Holder):
    """A workflow service with one job, whose state is read from the job database, so that the service may be dead."""

    roles = ("service", "runner", "watchdog")

    def has_settled(self) -> bool:
        return super().has_settled() or self._job()["state"] in ("WAITING", "SUCCEEDED", "FAILED")

    def _serve(self, kind: str, options: Sequence[str], path: str, submission: Mapping[str, object]) -> None:
        http = f"127.0.0.1:{free_port()}"
        places = ["--listen", f"127.0.0.1:{free_port()}", "--http", http, "--data-dir", "state"]
        lockd = [sys.executable, *python_arguments(self.setting.plant, is_service=True)]
        self._spawn([*lockd, kind, "serve", *places, f"--set=jobs_uri=sqlite:///{self._database}", *options])
        request = Request(f"http://{http}{path}", json.dumps(submission).encode(), {"Content-Type": "application/json"})

        def is_submitted() -> bool:
            assert self.process.poll() is None, "the service has exited"
            try:
                build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT_S).close()
            except URLError as error:
                if isinstance(error.reason, ConnectionRefusedError):
                    return False
                raise
            return True

        eventually(is_submitted, 3 * TIMEOUT_S, every_s=0.2)

    @property
    def _database(self) -> Path:
        return self.setting.folder / "jobs.db"

    def _job(self) -> sqlite3.Row:
        with closing(sqlite3.connect(self._database, timeout=TIMEOUT_S)) as database:
            database.row_factory = sqlite3.Row
            job: sqlite3.Row = database.execute("SELECT state, done FROM lockd_jobs").fetchone()
        return job


class EventCommand(Service):
    """This holder is the event service, with the work as the command of a process."""

    def start(self) -> None:
        name, folder = self.setting.name, self.setting.folder
        self.locks = [f"event:{name}:genome"]
        (folder / "event_lookup.json").write_text(json.dumps({"other": [name]}))
        (folder / "process_lookup.json").write_text(json.dumps({name: {"command": self.command}}))
        self._serve("event", [], "/v1/jobs", {"event": {"type": "other", "genome": "genome"}})

    def claims_success(self, client: LockdClient) -> bool:
        return bool(self._job()["state"] == "SUCCEEDED")


class Datacheck(Service):
    """This holder is the handover service, with the work as the command of a datacheck on a SQLite database."""

    def start(self) -> None:
        folder = self.setting.folder.resolve()
        source, checks = folder / f"{self.setting.name}_core_110_1.db", folder / "checks.yml"
        self.locks = [f"sqlite:///{source}"]
        with closing(sqlite3.connect(source)) as database:
            database.execute("CREATE TABLE gene AS SELECT 1 AS id")
        checks.write_text(json.dumps([{"name": "Work", "expects": "it finishes", "command": self.command}]))
        submission = {"srcUri": self.locks[0], "contact": "ada@example.org", "comment": "a test"}
        (folder / "staging").mkdir()
        options = [f"--set=dc_uri={checks}", f"--set=staging_uri=sqlite:///{folder}/staging/"]
        self._serve("handover", options, "/v1/handovers", submission)

    def claims_success(self, client: LockdClient) -> bool:
        return bool(json.loads(self._job()["done"]))  # The datachecks are the first step.


HOLDERS: Mapping[str, type[Holder]] = {
    "plain": PlainRun,
    "nested": NestedRun,
    "background": BackgroundRun,
    "event": EventCommand,
    "datacheck": Datacheck,
}
