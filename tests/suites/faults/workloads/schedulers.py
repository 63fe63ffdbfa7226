"""Runs a crontab on three schedulers while they crash, pause and restart. The fault runner uses it as a workload.

The jobs run on a fake clock, and each round is an hour with one fault. Some jobs fail, one hangs until its time limit,
and one may overlap. Each due run must end once with its own result, and only that one job may overlap itself.
"""

import random
import signal
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path

from lockd_client import LockdClient
from tests.cron.schedulers import FakeClock, Scheduler, replace_file, unix
from tests.support.eventually import eventually, sleep_in_real_time

HOSTS = 3
HOUR_S = 3600
SETTLE_S = 100
WORK = """\
if [ "$1" = overlapping ]; then exec 9> "$1.$LOCKD_RUN_KEY.lock"; else exec 9> "$1.lock"; fi
flock --nonblock 9 || echo "overlap $1 $LOCKD_RUN_KEY $LOCKD_FENCE" >> ledger
echo "start $1 $LOCKD_RUN_KEY $LOCKD_FENCE" >> ledger
while [ -e "$1.blocked" ]; do sleep 0.1; done
echo "end $1 $LOCKD_RUN_KEY $LOCKD_FENCE" >> ledger
case $1 in failing*) exit 3; esac
"""
OPTIONS = {"hung": "--time-limit 2", "overlapping": "--overlap"}

Run = tuple[str, str]


def expected_failure(name: str) -> str | None:
    return "time_limit" if name == "hung" else "exit_code" if name.startswith("failing") else None


class Trial:
    """Starts the schedulers with this environment, and plays rounds on them."""

    def __init__(
        self,
        folder: Path,
        client: LockdClient,
        environment: Mapping[str, str],
        *,
        jobs: int,
        seed: int,
        ttl: float,
    ) -> None:
        self.folder, self.client, self.environment, self.ttl = folder, client, environment, ttl
        self.random = random.Random(seed)
        self.clock = FakeClock(folder / "clock", unix("2023-12-31T23:30"))  # All jobs are due in the first round.
        self.steps = dict.fromkeys(("long", "overlapping", "hung", "failing"), 1)
        """The hours between the runs of each job."""
        for number in range(jobs - len(self.steps)):
            self.steps[f"failing{number}" if number % 5 == 4 else f"job{number}"] = (1, 2, 3, 5)[number % 4]
        self.due: set[Run] = set()
        self.crashed_at: set[str] = set()
        self.faults = Counter[str]()
        self.all: list[Scheduler] = []
        (folder / "work").write_text(WORK)
        for name in ("ledger", "hung.blocked"):
            (folder / name).touch()
        self.write()
        self.hosts = [self.start() for _ in range(HOSTS)]
        self.await_loaded()

    def close(self) -> None:
        for each in self.all:
            each.kill_all()

    def write(self, extra: str = "") -> None:
        lines = [extra]
        for name, step in self.steps.items():
            lines += [f"# lockd: {name} --ttl {self.ttl} {OPTIONS.get(name, '')}", f"0 */{step} * * * sh work {name}"]
        replace_file(self.folder / "crontab", "\n".join(lines))

    def start(self) -> Scheduler:
        log = self.folder / f"log{len(self.all)}"
        self.all.append(Scheduler(self.folder / "crontab", log, self.environment, self.clock))
        return self.all[-1]

    def restart(self, *hosts: int) -> None:
        for host in hosts:
            self.hosts[host] = self.start()
        self.await_loaded()

    def await_loaded(self) -> None:
        for each in self.hosts:
            for name in self.steps:
                each.wait_for(f"{name}: next due")

    # ---- faults: each plays a whole round, and leaves all hosts running

    def crash_host(self) -> None:
        """Kills all processes of the host that is in the middle of the long job, which another must take over."""
        (self.folder / "long.blocked").touch()
        key = self.begin_hour()
        self.await_start("long", key)
        line = f"long: started {key}"
        (host,) = eventually(
            lambda: [at for at, each in enumerate(self.hosts) if any(text.startswith(line) for text in each.lines)]
        )
        self.crashed_at.add(key)
        self.hosts[host].kill_all()
        (self.folder / "long.blocked").unlink()
        self.settle()
        assert self.counts("start")["long", key] == 2, f"nobody took over the run {key}"
        self.restart(host)

    def outlast_period(self) -> None:
        """Keeps the overlapping job running until its next run has started."""
        (self.folder / "overlapping.blocked").touch()
        for _ in range(2):
            self.await_start("overlapping", self.begin_hour())
            self.settle(except_job="overlapping")
        (self.folder / "overlapping.blocked").unlink()
        self.settle()

    def kill_scheduler(self) -> None:
        host = self.interrupt_hour()
        self.hosts[host].send(signal.SIGKILL)
        self.settle()
        self.restart(host)

    def pause_scheduler(self) -> None:
        host = self.interrupt_hour()
        self.hosts[host].send(signal.SIGSTOP)
        self.settle()
        self.hosts[host].send(signal.SIGCONT)

    def stop_scheduler(self) -> None:
        host = self.interrupt_hour()
        assert self.hosts[host].stop() == 0
        self.restart(host)
        self.settle()

    def restart_all(self) -> None:
        """Stops all schedulers until the next hour has begun, so that they must catch up on its runs."""
        assert [each.stop() for each in self.hosts] == [0] * HOSTS
        self.begin_hour()
        self.restart(*range(HOSTS))
        self.settle()

    def edit_file(self) -> None:
        """Replaces one job by another, and then leaves the file with an error for an hour."""
        del self.steps[self.random.choice([name for name in self.steps if name.startswith("job")])]
        self.steps[f"job-{self.faults.total()}"] = 1
        self.write()
        self.await_loaded()
        self.write("61 * * * * true")
        self.begin_hour()
        self.settle()
        self.write()

    # ---- rounds

    def rounds(self) -> Iterator[Callable[[], None]]:
        """Yields faults without end. A host crashes in the first round, and the order is random after that."""
        kinds = [self.crash_host, self.outlast_period, self.kill_scheduler, self.pause_scheduler]
        kinds += [self.stop_scheduler, self.restart_all, self.edit_file]
        while True:
            yield from kinds
            kinds = self.random.sample(kinds, len(kinds))

    def play(self, fault: Callable[[], None]) -> None:
        self.faults[fault.__name__] += 1
        fault()
        self.check()

    def begin_hour(self) -> str:
        """Sets the clock to the next full hour, and returns its key."""
        moment = (int(self.clock.now) // HOUR_S + 1) * HOUR_S
        self.clock.set(moment)
        time = datetime.fromtimestamp(moment, UTC)
        key = time.strftime("%Y-%m-%dT%H:%M")
        self.due |= {(name, key) for name, step in self.steps.items() if time.hour % step == 0}
        return key

    def interrupt_hour(self) -> int:
        """Begins an hour, and returns a host at a random moment while its jobs are starting."""
        self.begin_hour()
        sleep_in_real_time(self.random.uniform(0, 1))
        return self.random.randrange(HOSTS)

    def await_start(self, name: str, key: str) -> None:
        eventually(lambda: self.counts("start")[name, key], SETTLE_S, every_s=0.1)

    def settle(self, except_job: str = "") -> None:
        """Waits until each due run has succeeded, or has had its turn."""

        def unsettled() -> set[Run]:
            ended = {(run.name, run.key) for run in self.client.runs() if run.ended and (run.succeeded or run.is_final)}
            return {run for run in self.due - ended if run[0] != except_job}

        try:
            eventually(lambda: not unsettled(), SETTLE_S, every_s=0.3)
        except AssertionError:
            raise AssertionError(f"these runs have not ended: {sorted(unsettled())}; see {self.folder}") from None

    def ledger(self) -> list[list[str]]:
        """Returns the event, the job, the key and the fencing token of each line that the jobs have written."""
        return [line.split() for line in (self.folder / "ledger").read_text().split("\n")[:-1]]

    def counts(self, event: str) -> Counter[Run]:
        return Counter((name, key) for what, name, key, _ in self.ledger() if what == event)

    def check(self) -> None:
        """Compares the ledger and the run records with the runs that were due."""
        assert not self.counts("overlap"), self.counts("overlap")
        starts, ends = self.counts("start"), self.counts("end")
        assert starts.keys() == self.due, starts.keys() ^ self.due
        assert ends.keys() == {run for run in self.due if run[0] != "hung"}
        repeated = {run for run, count in starts.items() if count > 1 and run[1] not in self.crashed_at}
        assert not repeated, f"these runs were repeated, although no host had crashed: {repeated}"
        wrong = [
            run for run in self.client.runs() if run.name in self.steps and run.failure != expected_failure(run.name)
        ]
        assert not wrong, wrong
        assert not (broken := [each for each in self.all if "Traceback" in "\n".join(each.lines)]), broken[0].lines
