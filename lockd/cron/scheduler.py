"""Runs the loop of `lockd cron`. Other threads and signal handlers send it events through one queue."""

import os
import queue
import signal
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

from lockd.cron import host
from lockd.cron.commands import Lockd
from lockd.cron.crontab import Crontab
from lockd.cron.job_run import JobRun
from lockd.cron.known_jobs import ClusterError, fetch_jobs
from lockd.cron.log import STDOUT, Log
from lockd.cron.timetable import Due, Note, Timetable
from lockd.cron.watching import Watcher
from lockd.logs.writer import start_thread
from lockd.supervision.child import BY_SIGNAL
from lockd.wording import counted, shell_command, shell_word
from lockd_client import PeriodicJob
from lockd_client.clock import unix_time

SIGNALS = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP})
TICK_S = 1.0
"""The clock and the file are read at least this often."""
RETRY_S = 10.0
"""The cluster is asked for its jobs again after this long, if it has not answered."""

_MISCONFIGURED = (os.EX_USAGE, os.EX_DATAERR, os.EX_NOPERM, os.EX_CONFIG)


class Scheduler:
    """Starts the jobs of a crontab when they are due, until a signal stops it."""

    def __init__(self, file: Path, lockd: Lockd, catch_up: float) -> None:
        self._file = file
        self._lockd = lockd
        self._timetable = Timetable(catch_up)
        self._log = Log()
        self._events: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._runs: set[JobRun] = set()
        self._stops = 0  # The number of times that the scheduler was told to stop.
        self._exit_code = 0
        self._ask_at = 0.0  # The monotonic time from which the cluster may be asked for its jobs.
        self._has_reached_cluster = False
        self._cluster_error = ""
        self._zone = time.tzname, time.timezone

    def run(self, content: bytes, crontab: Crontab) -> int:
        """Runs a crontab that was parsed from `content`, and returns the exit code once all its runs have ended."""
        hangs_up = os.isatty(STDOUT) and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN
        for number in SIGNALS:
            stops = hangs_up or number != signal.SIGHUP  # Without a terminal, SIGHUP is ignored.
            signal.signal(number, self._on_signal if stops else lambda _number, _frame: None)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it were ignored, every job would seem to exit with 0.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        self._use(crontab)
        if self._file.is_file():  # A pipe can be read only once.
            start_thread(partial(self._watch, Watcher(self._file, content)), "lockd-crontab")
        while self._runs or not self._stops:
            if not self._stops:
                self._tick()
            pause = TICK_S if self._stops else min(TICK_S, max(0.0, self._timetable.next_time - unix_time()))
            with suppress(queue.Empty):
                self._events.get(timeout=pause)()
        self._log.say("stopped")
        self._log.flush()
        return self._exit_code

    def _tick(self) -> None:
        time.tzset()  # Each `lockd run` reads the host's zone afresh, and must agree with the timetable.
        before, self._zone = self._zone, (time.tzname, time.timezone)
        self._carry_out(self._timetable.advance(unix_time(), has_new_zone=self._zone != before))
        if time.monotonic() >= self._ask_at and (names := self._timetable.undecided):
            self._ask_at = time.monotonic() + RETRY_S
            with suppress(RuntimeError):  # The jobs have used up the limit on processes.
                start_thread(partial(self._ask_cluster, names), "lockd-jobs")
                self._ask_at = float("inf")

    def _carry_out(self, decisions: Iterable[Due | Note]) -> None:
        for each in decisions:
            if isinstance(each, Note):
                self._log.say(each.text, each.job.name)
            elif not self._stops:
                self._start(each)

    # ---- runs

    def _start(self, due: Due) -> None:
        self._log.say(f"{due.time.key} is due", due.job.name)
        try:
            self._runs.add(JobRun(due, self._lockd, self._log, lambda run: self._events.put(partial(self._end, run))))
        except (OSError, ValueError) as error:  # ValueError: the locale cannot encode the command.
            self._log.say(f"did not run {due.time.key} ({error})", due.job.name)

    def _end(self, run: JobRun) -> None:
        self._runs.remove(run)
        run.close()

    def _on_signal(self, number: int, _frame: object) -> None:
        self._events.put(partial(self._stop, number))

    def _stop(self, number: int) -> None:
        """Ends the waits at the first call, tells the jobs to stop at the second, and kills them at the third."""
        self._stops += 1
        running = ", ".join(sorted(run.name for run in self._runs if run.started_at is not None))
        if self._stops == 1:
            if running:
                self._log.say(f"waiting for these jobs to finish: {running}. A second signal stops them")
            for run in self._runs:
                run.end_wait()
            return
        if running:
            self._exit_code = BY_SIGNAL + number
            self._log.say(
                f"stopping {running}. A third signal kills them" if self._stops == 2 else f"killing {running}"
            )
        for run in self._runs:
            run.send_signal(signal.SIGTERM if self._stops == 2 else signal.SIGKILL)

    # ---- the file

    def _watch(self, watcher: Watcher) -> None:
        while True:
            time.sleep(TICK_S)
            change = watcher.poll()
            if isinstance(change, bytes):
                self._events.put(partial(self._use, host.load(self._file, change)))
            elif change:
                self._log.say(f"{self._file}: {change}. The jobs stay as they were")

    def _use(self, crontab: Crontab) -> None:
        for problem in crontab.problems:
            self._log.say(problem.describe(str(self._file)))
        if crontab.has_errors:
            self._log.say(f"{self._file} has errors. The jobs stay as they were")
            return
        if not self._stops:
            self._tick()  # A run that is due must not be lost with its old schedule.
        self._log.say(f"loaded {counted(len(crontab.jobs), 'job')} from {self._file}")
        before = self._timetable.jobs
        self._carry_out(self._timetable.replace(crontab.jobs, unix_time()))
        removed = before.keys() - self._timetable.jobs.keys()
        for name in sorted(removed):
            forget = shell_command("runs forget", name, "--job", map(shell_word, self._lockd.options))
            self._log.say(f"removed. Once no host has it, retire it: {forget}", name)
        for run in self._runs:
            if run.name in removed:
                run.end_wait()

    # ---- the cluster's jobs

    def _ask_cluster(self, names: list[str]) -> None:
        try:
            self._events.put(partial(self._catch_up, names, fetch_jobs(self._lockd, names)))
        except ClusterError as failure:
            self._events.put(partial(self._report_cluster_error, failure))

    def _catch_up(self, names: list[str], known: list[PeriodicJob]) -> None:
        if self._cluster_error or not self._has_reached_cluster:
            self._log.say("connected to the cluster")
        self._has_reached_cluster = True
        self._cluster_error = ""
        self._ask_at = 0.0
        self._carry_out(self._timetable.catch_up(names, known, unix_time()))

    def _report_cluster_error(self, failure: ClusterError) -> None:
        if failure.code in _MISCONFIGURED and not self._has_reached_cluster and not self._stops:
            self._log.say(f"cannot use the cluster: {failure.message}")
            self._exit_code = failure.code
            self._stop(signal.SIGTERM)
        elif not self._cluster_error:
            self._log.say(f"warning: cannot reach the cluster, and keeps trying: {failure.message}")
        self._cluster_error = failure.message or "unknown"
        self._ask_at = time.monotonic() + RETRY_S
