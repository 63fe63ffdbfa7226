"""Hands corrections over at random moments, while events dump the database that they replace.

    python -m tests.suites.corrections.run --corrections 50 --engine wal --seed 7

Some corrections are identical, repair a target that was edited by hand, or are rolled back or cancelled. No process may
run twice unless it is retried, no job may succeed on mixed, incomplete or withdrawn content, and none may fail for a
handover that never swapped. The process is listed under `other`, so the last output must be that of the final content.
Only a withdrawn correction sends no event, and leaves that to a retry of the job that it has failed.
"""

import argparse
import json
import os
import random
import shutil
import signal
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from lockd.workflows.databases import Address, connected
from lockd.workflows.databases.heartbeat import Activity
from lockd.workflows.event import EventJob, State, view_of
from lockd.workflows.handover.order import assemblies_lock
from lockd.workflows.jobs import Database, Job, Jobs
from lockd.workflows.jobs import State as JobState
from lockd_client import LockdClient
from lockd_client.event import EventClient
from lockd_client.handover import Conflict, HandoverClient
from tests.suites.corrections import dump
from tests.suites.handover_crashes.world import Program
from tests.support import databases
from tests.support.cluster import running
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.ports import free_port
from tests.workflows.handover import samples

ENGINES = ("journal", "wal", "mariadb")
KINDS = ("new", "new", "identical", "repair", "rolled back", "cancelled", "cancelled before its swap")
PATIENCE_S = 400.0
EDITED = "edited"
_REFUSE_METADATA = """
CREATE TRIGGER refuse BEFORE INSERT ON lockd_loads WHEN NEW.comment = 'rolled back'
BEGIN SELECT RAISE(ABORT, 'these metadata are refused'); END
"""


@dataclass
class Site:
    """Both services, their job databases, and the database that is corrected."""

    folder: Path
    lockd: LockdClient
    handovers: HandoverClient
    events: EventClient
    jobs: dict[str, Jobs]
    sources: Address
    target: Address

    def create_source(self, version: str) -> Address:
        """Creates a database whose genes and transcripts are all named after its version."""
        source = self.sources.with_name(f"{version}_{samples.CORE}")
        if source.engine == "sqlite":
            samples.sqlite(Path(source.path), genes=0)
        else:
            samples.make(source, 0)
        rows = ", ".join(f"({id}, '{version}')" for id in range(dump.ROWS))
        with connected(source, write=True) as connection:
            connection.exec_driver_sql("INSERT INTO meta VALUES (9, 'species.production_name', 'homo_sapiens')")
            connection.exec_driver_sql(f"INSERT INTO gene VALUES {rows}")
            connection.exec_driver_sql("CREATE TABLE transcript AS SELECT * FROM gene")
        return source

    def version(self) -> str:
        with closing(dump.connect(self.target.uri)) as connection:
            return dump.version_of(connection.cursor(), "gene")

    def handover(self, id: str) -> Job:
        return self.jobs["handover"].get("handover", id)

    def ended(self, id: str) -> Job:
        wait_for(lambda: self.handover(id).ended)
        return self.handover(id)

    def event_jobs(self) -> list[EventJob]:
        """Returns the jobs of all events, oldest first."""
        return [view_of(job) for job in reversed(self.jobs["event"].list(kind="event", limit=1000).jobs)]

    def journal(self) -> list[list[str]]:
        return [line.split() for line in (self.folder / "journal").read_text().splitlines()]


def wait_for(condition) -> None:
    eventually(condition, PATIENCE_S, every_s=0.1)


@contextmanager
def made(folder: Path, engine: str) -> Iterator[Site]:
    """Starts lockd, both services and any database server, and stops them afterwards."""
    command = [sys.executable, "-m", dump.__name__, str(folder / "journal")]
    with ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "lockd", 1))
        (folder / "events.json").write_text(json.dumps({"new_assembly": ["dump"], "other": ["dump"]}))
        (folder / "processes.json").write_text(json.dumps({"dump": {"command": command, "secrets": []}}))
        (folder / "journal").touch()
        if engine == "mariadb":
            port = free_port()
            stack.enter_context(databases.mariadb(port))
            sources = staging = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
        else:
            (folder / "staging").mkdir()
            sources, staging = (Address.of_location(f"sqlite:///{folder}/{name}/") for name in ("sources", "staging"))
        urls = {kind: f"127.0.0.1:{free_port()}" for kind in ("handover", "event")}
        common = {"PATH": os.environ["PATH"], "HOME": str(folder), "LOCKD_CONFIG": os.devnull}
        common["LOCKD_ENDPOINTS"] = ",".join(cluster.endpoints())
        settings = {
            "handover": {
                "STAGING_URI": staging.uri,
                "META_URI": f"sqlite:///{folder}/metadata.db",
                "EVENT_URI": f"http://{urls['event']}",
            },
            "event": {"EVENT_LOOKUP": str(folder / "events.json"), "PROCESS_LOOKUP": str(folder / "processes.json")},
        }
        jobs = {}
        for kind, url in urls.items():
            uri = f"sqlite:///{folder}/{kind}.db"
            jobs[kind] = Jobs(stack.enter_context(closing(Database(uri))))
            words = [kind, "serve", "--listen", f"127.0.0.1:{free_port()}", "--http", url]
            program = Program(folder, kind, words, common | settings[kind] | {"JOBS_URI": uri})
            program.start()
            stack.callback(program.kill)
        handovers = HandoverClient(f"http://{urls['handover']}/", timeout=PATIENCE_S)
        events = EventClient(f"http://{urls['event']}/", timeout=PATIENCE_S)
        lockd = stack.enter_context(cluster.client())
        yield Site(folder, lockd, handovers, events, jobs, sources, staging.with_name(samples.CORE))


class Trial:
    """A series of corrections of one database, and what each of them has done to it."""

    def __init__(self, site: Site, engine: str, seed: int) -> None:
        self.site, self.engine, self.chance = site, engine, random.Random(seed)
        self.sources = {"v0": site.create_source("v0")}
        self.kept = ["v0"]
        """The versions that have become final, in order."""
        self.harmless: set[str] = set()
        """The handovers that have certainly not swapped."""
        self.retries: Counter[str] = Counter()
        self.counts: Counter[str] = Counter()

    def run(self, kinds: Sequence[str]) -> None:
        site = self.site
        assert site.ended(self._submit("first", "v0", "new")).state is JobState.SUCCEEDED
        samples.execute(site.folder / "metadata.db", _REFUSE_METADATA)
        if self.engine == "wal":
            samples.execute(Path(site.target.path), "PRAGMA journal_mode = WAL")
        for number, kind in enumerate(kinds, 1):
            self._correct(f"h{number}", f"v{number}", kind)
            if self.chance.random() < 0.3:
                self._check_last_output()
        self._check_last_output()

    def _correct(self, id: str, version: str, kind: str) -> None:
        site = self.site
        if kind in ("identical", "repair"):
            version = self.kept[-1]
        else:
            self.sources[version] = site.create_source(version)
        if kind == "repair":
            self._edit_by_hand()
        if kind == "cancelled before its swap":
            self.harmless.add(id)
        if self.chance.random() < 0.7:  # On a slow machine, most dumps would otherwise end before the swap.
            (site.folder / "hold").touch()
        if kind == "cancelled before its swap":
            self._cancel_before_swap(id, version)
        else:
            with site.lockd.lock(assemblies_lock(site.target)):  # This keeps the handover between swap and metadata.
                self._submit(id, version, kind)
                if self.chance.random() < 0.7:
                    wait_for(lambda: site.handover(id).step == "metadata")
                self._pause()
                self._dump()
                if self.chance.random() < 0.5:
                    (site.folder / "hold").unlink(missing_ok=True)
                self._pause()
                if kind == "cancelled":
                    self._cancel(id)
        ended = site.ended(id)
        (site.folder / "hold").unlink(missing_ok=True)
        if ended.state is JobState.CANCELLED and "Retry the handover" in ended.message:
            site.handovers.retry_handover(id)
            ended = site.ended(id)
        expected = {"new": "SUCCEEDED", "identical": "SUCCEEDED", "repair": "SUCCEEDED", "rolled back": "FAILED"}
        assert ended.state == expected.get(kind, ended.state), ended.message
        if ended.state is JobState.SUCCEEDED:
            self.kept.append(version)
        assert site.version() == self.kept[-1], ended.message
        self.counts[kind] += 1

    def _edit_by_hand(self) -> None:
        self._last_job()  # lockd cannot notice such an edit during a run.
        with connected(self.site.target, write=True) as connection:
            for table in ("gene", "transcript"):
                connection.exec_driver_sql(f"UPDATE {table} SET stable_id = '{EDITED}'")

    def _cancel_before_swap(self, id: str, version: str) -> None:
        with closing(dump.connect(self.site.target.uri)) as connection:
            cursor = connection.cursor()
            cursor.execute("BEGIN IMMEDIATE" if self.engine == "wal" else "BEGIN")  # A reader does not block WAL mode.
            dump.version_of(cursor, "gene")
            self._submit(id, version, "cancelled")
            self._dump()
            wait_for(lambda: self.site.handover(id).message.startswith((Activity.SWAP.value, "Stalled")))
            self._pause()
            self._cancel(id)
            assert self.site.ended(id).state is JobState.CANCELLED

    def _submit(self, id: str, version: str, comment: str) -> str:
        if id != "first":
            self._dump()
            self._pause()
        spec = {"src_uri": self.sources[version].uri, "tgt_uri": self.site.target.uri, "token": id}
        return self.site.handovers.submit_handover(spec | {"contact": "ada@example.org", "comment": comment})

    def _cancel(self, id: str) -> None:
        with suppress(Conflict):
            self.site.handovers.cancel_handover(id)

    def _dump(self) -> None:
        """Submits an event, unless enough are waiting."""
        if sum(not job.state.is_final for job in self.site.event_jobs()) < 2:
            self.site.events.submit_event(
                {"type": "other", "genome": "homo_sapiens", "database_uri": self.site.target.uri}
            )

    def _pause(self) -> None:
        sleep_in_real_time(self.chance.uniform(0, dump.PAUSE_MAX_S))

    def _last_job(self) -> EventJob:
        wait_for(lambda: all(job.state.is_final for job in self.site.event_jobs()))
        return self.site.event_jobs()[-1]

    def _check_last_output(self) -> None:
        last = self._last_job()
        if last.state is State.FAILED:
            assert self._blamed_by(last).state is not JobState.SUCCEEDED, last.message
            self.retries[last.id] += 1
            self.site.events.retry_job("dump", last.id)
            last = self._last_job()
        assert last.state is State.COMPLETE, last.message
        assert self.site.journal()[-1] == [last.id, "end", self.kept[-1], self.kept[-1]]

    def _blamed_by(self, job: EventJob) -> Job:
        """Checks that a job has failed for a handover that may have swapped, and returns that handover."""
        assert job.correction, job.message
        assert job.correction["handover"] not in self.harmless, job.message
        self.counts[f"jobs failed, {job.correction['kind'].lower()}"] += 1
        return self.site.handover(job.correction["handover"])

    def check(self) -> None:
        """Checks every job against the journal."""
        starts, outputs = Counter[str](), defaultdict[str, list[str]](list)
        for id, what, *versions in self.site.journal():
            starts[id] += what == "start"
            outputs[id] = versions
        for job in self.site.event_jobs():
            assert starts[job.id] == 1 + self.retries[job.id], f"job {job.id} has run {starts[job.id]} times"
            is_sound = len(set(outputs[job.id])) == 1 and outputs[job.id][0] in (*self.kept, EDITED)
            if job.state is State.COMPLETE:
                assert is_sound, f"job {job.id} has succeeded with {outputs[job.id]}"
                self.counts["jobs succeeded"] += 1
            else:
                self._blamed_by(job)
                self.counts["failed jobs with a wrong output or none"] += not is_sound
                self.counts["failed jobs with missing rows"] += dump.INCOMPLETE in outputs[job.id]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--corrections", type=int, default=50)
    parser.add_argument("--engine", choices=ENGINES, help="SQLite's journal mode, or MariaDB (default: each in turn)")
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers are stopped too
    for engine in [options.engine] if options.engine else ENGINES:
        folder = Path(tempfile.mkdtemp(prefix="lockd-corrections-"))
        print(f"seed {options.seed}, {engine}, logs in {folder}", flush=True)
        with made(folder, engine) as site:
            trial = Trial(site, engine, options.seed)
            trial.run(trial.chance.choices(KINDS, k=options.corrections))
            trial.check()
        print(dict(sorted(trial.counts.items())), flush=True)
        shutil.rmtree(folder)  # After a failure, it stays for inspection.


if __name__ == "__main__":
    main()
