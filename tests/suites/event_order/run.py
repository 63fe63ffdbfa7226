"""Runs a release's backlog of events while the service, its workers and lockd's leader are killed.

    python -m tests.suites.event_order.run --events 10000 --genomes 500 --broker no --seed 7

The commands of each process and genome must run one at a time, in the order of their events. Each follow-up event must
arrive once, and each worker must run a share of the commands. No lock or unfinished job may remain.
"""

import argparse
import json
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from lockd.workflows.jobs import Database, Job, Jobs, State
from lockd_client.event import EventClient
from tests.suites.handover_crashes.world import Program, empty_database
from tests.support import databases
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.ports import free_port
from tests.workflows.rabbitmq import RabbitMQ

WORKERS = ("worker-1", "worker-2")
SUBMITTERS = 4
WITH_FOLLOW_UP = 10  # one in this many genomes runs a process that has a follow-up event
DOWN_MAX_S = 3.0
PROGRESS_WITHIN_S = 240.0
JOURNAL = 'note() { echo "$1 $WORKER $EVENT_PROCESS $EVENT" >> "$JOURNAL"; }; note start; note end'


@dataclass
class Site:
    """An event service with two workers, three lockd nodes, and a journal in which the commands note their runs."""

    cluster: Cluster
    programs: dict[str, Program]
    jobs: Jobs
    client: EventClient
    journal: Path

    def kill(self, victim: str, seconds: float) -> None:
        """Kills a program or the leader, and starts it again after this many seconds."""
        if victim == "leader":
            leader = self.cluster.wait_until_healthy()
            self.cluster.kill(leader)
            sleep_in_real_time(seconds)
            self.cluster.start(leader)
        else:
            self.programs[victim].kill()
            sleep_in_real_time(seconds)
            self.programs[victim].start()

    def wait_until_ended(self, count: int) -> None:
        """Waits until this many jobs have ended, for as long as jobs keep ending."""

        def ended() -> int:
            return sum(jobs for state, jobs in self.jobs.counts("event").items() if state.is_final)

        while (before := ended()) < count:
            eventually(lambda: ended() > before, PROGRESS_WITHIN_S, every_s=0.5)

    def all_jobs(self) -> Iterator[Job]:
        page = self.jobs.list(limit=1000)
        yield from page.jobs
        while page.before:
            page = self.jobs.list(before=page.before, limit=1000)
            yield from page.jobs


@contextmanager
def made(folder: Path, *, has_broker: bool) -> Iterator[Site]:
    """Starts all servers and workers, and stops them afterwards."""
    command = {"command": ["sh", "-c", JOURNAL], "secrets": []}
    processes = {"dump": command, "index": {**command, "events": ["indexed"]}, "publish": command}
    types = {"new_assembly": ["dump"], "new_genebuild": ["index"], "indexed": ["publish"]}
    with ExitStack() as stack:
        cluster = stack.enter_context(running(folder / "lockd", 3))
        (folder / "events.json").write_text(json.dumps(types))
        (folder / "processes.json").write_text(json.dumps(processes))
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "LOCKD_ENDPOINTS": ",".join(cluster.endpoints()),
            "LOCKD_CONFIG": os.devnull,
            "JOBS_URI": empty_database(stack.enter_context(databases.postgresql())),
            "EVENT_LOOKUP": str(folder / "events.json"),
            "PROCESS_LOOKUP": str(folder / "processes.json"),
            "JOURNAL": str(folder / "journal"),
        }
        if has_broker:
            environment["BROKER_URI"] = stack.enter_context(RabbitMQ(folder / "rabbitmq")).url
        database = Database(environment["JOBS_URI"])
        stack.callback(database.close)
        http = f"127.0.0.1:{free_port()}"
        words = {"service": ["serve", "--listen", f"127.0.0.1:{free_port()}", "--http", http]}
        words |= {name: ["worker"] for name in WORKERS}
        programs = {
            name: Program(folder, name, ["event", *words[name]], environment | {"WORKER": name}) for name in words
        }
        for program in programs.values():
            program.start()
            stack.callback(program.kill)
        client = EventClient(f"http://{http}/", timeout=PROGRESS_WITHIN_S)
        yield Site(cluster, programs, Jobs(database), client, folder / "journal")


class Trial:
    """One backlog: a number of builds for each genome, and the kills that happen while they are processed."""

    def __init__(self, site: Site, *, events: int, genomes: int, seed: int) -> None:
        self.site, self.chance = site, random.Random(seed)
        self.builds = range(1, events // genomes + 1)
        self.genomes = [f"genome_{number}" for number in range(genomes)]
        self.indexed = set(self.genomes[::WITH_FOLLOW_UP])
        self.total = len(self.builds) * (genomes + len(self.indexed))
        self.killed: Counter[str] = Counter()
        self._has_stopped = False

    def submit(self, genomes: list[str]) -> None:
        """Submits the events of some genomes. The client repeats a call for as long as the service is down."""
        for build in self.builds:
            for genome in genomes:
                if self._has_stopped:
                    return
                type = "new_genebuild" if genome in self.indexed else "new_assembly"
                self.site.client.submit_event({"type": type, "genome": genome, "build": build, "event_id": build})

    def run(self, kills: int) -> None:
        """Submits all events, and spreads the kills evenly over their jobs. Each process is killed in turn."""
        victims: list[str] = []
        with ThreadPoolExecutor(SUBMITTERS) as threads, ExitStack() as stack:
            stack.callback(setattr, self, "_has_stopped", True)
            submitting = [threads.submit(self.submit, self.genomes[at::SUBMITTERS]) for at in range(SUBMITTERS)]
            for number in range(1, kills + 1):
                self.site.wait_until_ended(self.total * number // (kills + 1))
                victims = victims or self.chance.sample(["service", "leader", *WORKERS], 4)
                victim = victims.pop()
                counts = self.site.jobs.counts("event")
                print(
                    f"{victim}: {counts[State.SUCCEEDED]} of {self.total} done, {counts[State.QUEUED]} queued",
                    flush=True,
                )
                self.site.kill(victim, self.chance.uniform(0, DOWN_MAX_S))
                self.killed[victim] += 1
            for each in submitting:
                each.result()
        self.site.wait_until_ended(self.total)

    def check(self) -> Counter[str]:
        """Checks the jobs and the journal, and returns how many commands each program has started."""
        jobs = list(self.site.all_jobs())
        assert not [(job.state, job.message) for job in jobs if job.state is not State.SUCCEEDED]
        wanted = {(process, genome) for genome in self.indexed for process in ("index", "publish")}
        wanted |= {("dump", genome) for genome in set(self.genomes) - self.indexed}
        stored = Counter((job.spec["process"], job.labels["genome"], job.spec["event"]["build"]) for job in jobs)
        assert stored == {(*queue, build): 1 for queue in wanted for build in self.builds}
        runs, shares = read_journal(self.site.journal)
        assert runs.keys() == wanted
        for queue, notes in runs.items():
            assert is_in_order(notes, self.builds), f"{queue} ran as {notes}"
        eventually(lambda: not list(self.site.cluster.client().list()))
        return shares


def read_journal(journal: Path) -> tuple[dict[tuple[str, str], list[tuple[str, int]]], Counter[str]]:
    """Returns the starts and ends of builds for each process and genome, and the number of starts for each program."""
    runs, shares = defaultdict(list), Counter[str]()
    for line in journal.read_text().splitlines():
        what, worker, process, text = line.split(" ", 3)
        event = json.loads(text)
        runs[process, event["genome"]].append((what, event["build"]))
        shares[worker] += what == "start"
    return runs, shares


def is_in_order(notes: list[tuple[str, int]], builds: range) -> bool:
    """Returns whether each build ended before the next one started. A build may run again after a kill."""
    numbers = [build for _, build in notes]
    last_notes = {build: what for what, build in notes}
    return numbers == sorted(numbers) and last_notes == dict.fromkeys(builds, "end")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--events", type=int, default=10_000)
    parser.add_argument("--genomes", type=int, default=500)
    parser.add_argument("--kills", type=int, default=24)
    parser.add_argument("--broker", choices=("yes", "no"), help="whether to use RabbitMQ (default: one run of each)")
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers are stopped too
    for broker in [options.broker] if options.broker else ["no", "yes"]:
        folder = Path(tempfile.mkdtemp(prefix="lockd-backlog-"))
        print(f"seed {options.seed}, broker: {broker}, logs in {folder}", flush=True)
        with made(folder, has_broker=broker == "yes") as site:
            trial = Trial(site, events=options.events, genomes=options.genomes, seed=options.seed)
            began = time.monotonic()
            trial.run(options.kills)
            shares = trial.check()
            assert min(shares[name] for name in WORKERS) >= trial.total / 10, f"the work was shared as {shares}"
        print(f"{trial.total} jobs succeeded in order in {time.monotonic() - began:.0f} s, each follow-up once")
        print(f"killed: {dict(trial.killed)}\ncommands started: {dict(shares)}", flush=True)
        shutil.rmtree(folder)  # After a failure, it stays for inspection.


if __name__ == "__main__":
    main()
