"""Records what the handover and event services of a release store, so that test_workflows.py can open it.

`make()` runs both services with the release's code, brings jobs into every lasting state, and kills the services. The
archive then holds a whole site: both job databases, the metadata database, the source and staging databases, an eHive
pipeline, and the data directory of the lockd node whose fencing tokens the jobs carry.
"""

import json
import sqlite3
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import httpx
from sqlalchemy import create_engine, text
from sqlalchemy.pool import NullPool

from lockd.machine.versions import CLAIMS
from lockd.workflows.databases import Address
from lockd_client import LockdClient
from lockd_client.event import EventClient
from lockd_client.handover import HandoverClient
from tests.compatibility.data import anonymous
from tests.compatibility.released import RELEASES, as_released
from tests.support import databases, forking
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.workflows.event.hives import Hive
from tests.workflows.handover import samples

CONTACT = "ann@example.org"
PASSWORD = "S3cret-pa55"
MYSQL_SOURCE = "danio_rerio_core_100_11"
JOB_DATABASES = {"handover": "handover/jobs.db", "event": "event/jobs.db"}
METADATA = "handover/metadata.db"
GATE = "gate"
"""The process `gated` runs until the site has a file of this name."""
RUNS = "runs"
"""The process `gated` notes the start and the end of each of its runs in the site's file of this name."""


class Site(NamedTuple):
    """The places that the stored jobs refer to. They differ between the recording and each test run."""

    folder: Path
    mysql_port: int

    @property
    def mysql(self) -> str:
        return f"mysql://ada:{PASSWORD}@127.0.0.1:{self.mysql_port}"


class Recorded:
    """The recorded site of one release."""

    def __init__(self, commit: str) -> None:
        self.archive = RELEASES / commit / "workflows.tar.xz"
        self.listing = RELEASES / commit / "workflows.json"

    def unpack(self, site: Site) -> dict[str, Any]:
        """Unpack the files into the site, and return what the release's services said about their finished jobs.

        Jobs refer to databases by absolute path and by port, so those are rewritten. Unsent mail is dated today,
        because a service gives up on it after a week. The stand-in for eHive gets any of eHive's columns that it
        lacked. Nothing else is changed.
        """
        with tarfile.open(self.archive) as tar:
            tar.extractall(site.folder)
        hive = site.folder / "hive.sqlite"
        for table, column in (("job", "runtime_msec"), ("log_message", "when_logged")):
            if not rows(hive, "SELECT name FROM pragma_table_info(?) WHERE name = ?", table, column):
                rows(hive, f"ALTER TABLE {table} ADD {column}")
        listing = self.listing.read_text()
        then = json.loads(listing)
        moves = {then["folder"]: str(site.folder), f":{then['mysql_port']}/": f":{site.mysql_port}/"}
        for name in (*JOB_DATABASES.values(), METADATA):
            _replace_in_database(site.folder / name, moves)
        for name in JOB_DATABASES.values():
            rows(site.folder / name, "UPDATE lockd_deliveries SET created_ms = ?", int(time.time() * 1000))
        for old, new in moves.items():
            listing = listing.replace(old, new)
        answers: dict[str, Any] = json.loads(listing)["answers"]
        return answers


def _replace_in_database(path: Path, moves: Mapping[str, str]) -> None:
    with closing(sqlite3.connect(path)) as connection, connection:
        columns = connection.execute(
            "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c WHERE t.type = 'table'"
        ).fetchall()
        for table, column in columns:
            for move in moves.items():
                connection.execute(
                    f'UPDATE {table} SET "{column}" = replace("{column}", ?1, ?2) WHERE instr("{column}", ?1)', move
                )


def rows(path: Path, query: str, *values: object) -> list[dict[str, Any]]:
    """Run one statement on an SQLite file, without any of lockd's code."""
    with closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as connection, connection:
        connection.row_factory = sqlite3.Row
        return [dict(row) for row in connection.execute(query, values)]


@contextmanager
def new_site(folder: Path) -> Iterator[Site]:
    """Start a MariaDB server that has the source database of the one MySQL handover."""
    site = Site(folder.resolve(), free_port())
    with databases.mariadb(site.mysql_port) as url:
        with create_engine(url, poolclass=NullPool).begin() as root:
            root.execute(text(f"CREATE USER ada@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'"))
            root.execute(text("GRANT ALL ON *.* TO ada@'127.0.0.1' WITH GRANT OPTION"))
            root.execute(text(f"CREATE DATABASE {MYSQL_SOURCE}"))
            root.execute(text(f"USE {MYSQL_SOURCE}"))
            samples.fill(root, genes=7, species__production_name="danio_rerio")
        yield site


@contextmanager
def services(
    site: Site, cluster: Cluster, smtp_port: int, settings: Mapping[str, Sequence[str]], under: Sequence[str] = ()
) -> Iterator[tuple[HandoverClient, EventClient]]:
    """Run both services on the site's files, and kill them at the end. `under` selects a release's code.

    `settings` has the `--set` options of each service.
    """
    gated = f"echo start $EVENT_JOB >> {site.folder / RUNS}; until [ -e {site.folder / GATE} ]; do sleep 0.1; done; "
    gated += f"echo end $EVENT_JOB >> {site.folder / RUNS}; echo through"
    processes = {
        "list": {"command": ["sh", "-c", "echo listed $EVENT_GENOME"]},
        "fail": {"command": ["sh", "-c", "echo no space left >&2; exit 3"]},
        "gated": {"command": ["sh", "-c", gated]},
        "dump_dna": {"hive_uri": f"sqlite:///{site.folder}/hive.sqlite", "analysis": "dump_dna"},
    }
    (site.folder / "process_lookup.json").write_text(json.dumps(processes))
    (site.folder / "event_lookup.json").write_text(json.dumps({name: [name] for name in processes}))
    environment = cluster.environment() | {
        "LOCKD_ENDPOINTS": cluster.nodes[1].endpoint,
        "STAGING_URI": f"sqlite:///{site.folder}/staging/",
        "SMTP_SERVER": f"127.0.0.1:{smtp_port}",
        "MAIL_FROM": "lockd@example.org",
    }
    ports = {kind: free_port(beside=1) for kind in JOB_DATABASES}
    with ExitStack() as stack:
        started = {}
        for kind, port in ports.items():
            command = [*under, sys.executable, "-m", "lockd", kind, "serve", "--listen", f"127.0.0.1:{port}"]
            command += ["--data-dir", str(site.folder / kind), *(f"--set={each}" for each in settings.get(kind, ()))]
            log = stack.enter_context((site.folder / f"{kind}.log").open("ab"))
            process = forking.start(
                command, ["lockd.workflows.serving.main"], cwd=site.folder, env=environment, stdout=log, stderr=log
            )
            started[kind] = stack.enter_context(process)
            stack.callback(process.kill)
        for kind, port in ports.items():
            _wait_until_ready(started[kind], port + 1, site.folder / f"{kind}.log")
        handover, event = (f"http://127.0.0.1:{port + 1}/" for port in ports.values())
        yield HandoverClient(handover), EventClient(event)


def _wait_until_ready(process: subprocess.Popen[bytes], port: int, log: Path) -> None:
    def is_ready() -> bool:
        assert process.poll() is None, log.read_text()
        try:
            return httpx.get(f"http://127.0.0.1:{port}/readyz", trust_env=False).is_success
        except httpx.TransportError:
            return False

    eventually(is_ready, every_s=0.1)


def answers(handovers: HandoverClient, events: EventClient) -> dict[str, Any]:
    """Return what the services tell their clients about the jobs that had ended at the time of the recording."""
    found: dict[str, Any] = {token: handovers.retrieve_handover(token)[0] for token in ("succeeded", "failed")}
    for process in ("list", "fail"):
        (job,) = events.list_jobs(process)
        found[process] = events.retrieve_job(process, job["id"]) | events.retrieve_job_failure(process, job["id"])
    return found


# ---- recording


def make(commit: str, code: Path, folder: Path) -> None:
    """Record the site of a release. `code` is the release's code, and `folder` is an empty folder to work in."""
    under = as_released(code)
    with new_site(folder) as site, Cluster(site.folder, 1, under=lambda _: under) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        (site.folder / "staging").mkdir()
        (site.folder / "hive.sqlite").touch()
        Hive(Address.of(f"sqlite:///{site.folder}/hive.sqlite"))
        with cluster.client() as client:
            # Nothing listens on the mail port, so the mail about the failed handover stays in the job database.
            settings = {"handover": ["at_once=1"], "event": ["at_once=2"]}
            with ExitStack() as obstacles, services(site, cluster, free_port(), settings, under) as (handovers, events):
                _submit_events(site, events, keeps_order=client.status().machine_version >= CLAIMS)
                _submit_handovers(site, handovers, client, obstacles)
                said = answers(handovers, events)
            eventually(lambda: not list(client.list()))  # the sessions of the killed services have expired
        cluster.stop(1)
    recorded = Recorded(commit)
    with tarfile.open(recorded.archive, "w:xz", preset=9) as tar:
        for name in ("handover", "event", "sources", "staging", "hive.sqlite", "data1"):
            tar.add(site.folder / name, name, filter=anonymous)
    listing = {"folder": str(site.folder), "mysql_port": site.mysql_port, "answers": said}
    recorded.listing.write_text(json.dumps(listing, indent=1, sort_keys=True) + "\n")


def _wait_for_job(site: Site, kind: str, id: str, condition: str) -> None:
    query = f"SELECT 1 FROM lockd_jobs WHERE id = ? AND {condition}"
    eventually(lambda: rows(site.folder / JOB_DATABASES[kind], query, id))


def _submit_events(site: Site, events: EventClient, *, keeps_order: bool) -> None:
    """Submit events for one genome, so that one process has running, waiting and queued jobs.

    The service works on two jobs at a time, not counting those that wait for a lock. From release 0.11 it
    `keeps_order`, and leaves a job queued instead of letting it wait for an earlier job's lock.
    """
    blocked = "state = 'QUEUED'" if keeps_order else "state = 'WAITING'"
    for id, process, condition in (
        ("succeeded", "list", "state = 'SUCCEEDED'"),
        ("failed", "fail", "state = 'FAILED'"),
        ("running", "gated", "message IN ('gated runs', 'gated is running')"),
        ("waiting", "gated", blocked),
        ("waiting-too", "gated", blocked),
        ("in-ehive", "dump_dna", "message LIKE '%in eHive'"),
        ("queued", "gated", "state = 'QUEUED'"),
        ("queued-for-ehive", "dump_dna", "state = 'QUEUED'"),
        ("queued-too", "gated", "state = 'QUEUED'"),
        ("queued-last", "gated", "state = 'QUEUED'"),
    ):
        events.submit_event({"type": process, "genome": "homo_sapiens", "note": f"{id}, naïve"}, id=id)
        (job,) = rows(site.folder / JOB_DATABASES["event"], "SELECT id FROM lockd_jobs ORDER BY number DESC LIMIT 1")
        _wait_for_job(site, "event", job["id"], condition)


def _submit_handovers(site: Site, handovers: HandoverClient, client: LockdClient, obstacles: ExitStack) -> None:
    """Submit one handover for each state. The obstacles keep the unfinished ones from going on."""

    def source(species: str, genes: int) -> Address:
        path = site.folder / "sources" / f"{species}_core_100_1.db"
        return samples.sqlite(path, genes=genes, species__production_name=species, assembly__default=f"v{genes}")

    def submit(token: str, uri: str, condition: str, **more: str) -> None:
        spec = {"token": token, "src_uri": uri, "contact": CONTACT, "comment": f"{token}, naïve", **more}
        handovers.submit_handover(spec)
        _wait_for_job(site, "handover", token, condition)

    submit("succeeded", source("homo_sapiens", 3).uri, "state = 'SUCCEEDED'")

    vanishing = source("sus_scrofa", 1)
    with client.lock(vanishing.resource):
        submit("failed", vanishing.uri, "state = 'WAITING'")
        Path(vanishing.path).unlink()
    _wait_for_job(site, "handover", "failed", "state = 'FAILED'")

    obstacles.enter_context(client.lock(f"sqlite:///{site.folder}/staging/mus_musculus_core_100_1.db"))
    submit("waiting", source("mus_musculus", 4).uri, "state = 'WAITING'")

    target = Address.of(f"{site.mysql}/staged_core_100_11")
    obstacles.enter_context(client.lock(target.resource))
    submit("with-passwords", f"{site.mysql}/{MYSQL_SOURCE}", "state = 'WAITING'", tgt_uri=target.uri)

    # This one has replaced its target, whose former content still lies beside it, and cannot write its metadata.
    obstacles.enter_context(closing(sqlite3.connect(site.folder / METADATA))).execute("BEGIN IMMEDIATE")
    submit("copied", source("homo_sapiens", 5).uri, "step = 'metadata'")

    # The service works on one handover at a time, not counting those that wait for a lock.
    submit("queued", source("bos_taurus", 6).uri, "state = 'QUEUED'")
