"""Runs the event loop of `lockd cron`, which starts a turn for each job that is due, and handles signals."""

import asyncio
import logging
import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from lockd.cron import host
from lockd.cron.connection import describe_error, known_jobs
from lockd.cron.crontab import Crontab, CrontabJob
from lockd.cron.declaring import Declarer
from lockd.cron.log import STDOUT, ClientWarnings
from lockd.cron.timetable import Due, Note, Timetable
from lockd.cron.turn import Services, Turn
from lockd.cron.watching import Watcher
from lockd.logs.writer import start_thread
from lockd.supervision.child import BY_SIGNAL
from lockd.wording import counted
from lockd_client import InvalidArgument, LockdError, PermissionDenied, Unauthenticated
from lockd_client.clock import unix_time

SIGNALS = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP})
TICK_S = 1.0
"""The clock and the file are read at least this often."""
RETRY_S = 10.0
"""The cluster is asked for its jobs again after this long, if it has not answered."""

_MISCONFIGURED: dict[type[LockdError], int] = {
    InvalidArgument: os.EX_DATAERR,
    PermissionDenied: os.EX_NOPERM,
    Unauthenticated: os.EX_NOPERM,
}
"""The errors that end a scheduler that has never reached the cluster, each with its exit code."""


class Scheduler:
    """Starts the jobs of a crontab when they are due, until a signal stops it."""

    def __init__(self, file: Path, services: Services, catch_up: float) -> None:
        self._file = file
        self._services = services
        self._log = services.log
        self._timetable = Timetable(catch_up)
        self._declarer = Declarer(self._timetable, services.connection, services.log)
        self._turns: set[Turn] = set()
        self._stops = 0  # The number of times that the scheduler was told to stop.
        self._stopping = asyncio.Event()
        self._exit_code = 0
        self._catching_up: asyncio.Task[None] | None = None
        self._has_reached_cluster = False
        self._zone = time.tzname, time.timezone

    async def run(self, content: bytes, crontab: Crontab) -> int:
        """Runs a crontab that was parsed from `content`, and returns the exit code once all its runs have ended."""
        with self._running():
            self._use(crontab)
            self._start_watching(content, self._use)
            while not self._stops:
                self._tick()
                pause = min(TICK_S, max(0.0, self._timetable.next_time - unix_time()))
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._stopping.wait(), pause)
            if self._catching_up:
                self._catching_up.cancel()
            self._declarer.stop()
            if self._turns:
                await asyncio.wait([turn.task for turn in self._turns])
            await self._services.keeper.finish()
            self._log.say("stopped")
        return self._exit_code

    async def run_now(self, content: bytes, job: CrontabJob) -> int:
        """Runs one job in addition to its scheduled times, and returns its exit code."""
        with self._running():
            self._start_watching(content, self._update_turns)
            due = Due(job, job.schedule.latest(int(unix_time())))
            code = await self._start(due, extra_run=f"manual-{os.urandom(3).hex()}").task
            await self._services.keeper.finish()
            return code

    @contextmanager
    def _running(self) -> Iterator[None]:
        """Handles signals and the client's warnings, and flushes the log at the end."""
        hangs_up = os.isatty(STDOUT) and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN
        for number in SIGNALS:
            stops = hangs_up or number != signal.SIGHUP  # Without a terminal, SIGHUP is ignored.
            asyncio.get_running_loop().add_signal_handler(number, self._stop if stops else lambda _: None, number)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it were ignored, every job would seem to exit with 0.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        logging.getLogger("lockd_client").addHandler(ClientWarnings(self._log))
        try:
            yield
        finally:
            self._log.flush()

    def _tick(self) -> None:
        time.tzset()  # The host's zone may have changed.
        before, self._zone = self._zone, (time.tzname, time.timezone)
        self._carry_out(self._timetable.advance(unix_time(), has_new_zone=self._zone != before))
        if self._timetable.undecided and (self._catching_up is None or self._catching_up.done()):
            self._catching_up = asyncio.create_task(self._catch_up())
        if self._has_reached_cluster:
            self._declarer.poll()

    def _carry_out(self, decisions: Iterable[Due | Note]) -> None:
        for each in decisions:
            if isinstance(each, Note):
                self._log.say(each.text, each.job.name)
            elif not self._stops:
                self._log.say(f"{each.time.key} is due", each.job.name)
                self._start(each)

    # ---- turns

    def _start(self, due: Due, *, extra_run: str = "") -> Turn:
        turn = Turn(due, self._services, extra_run=extra_run)
        self._turns.add(turn)
        turn.task.add_done_callback(lambda _: self._turns.remove(turn))
        return turn

    def _stop(self, number: int) -> None:
        """Ends the waits at the first call, tells the jobs to stop at the second, and kills them at the third."""
        self._stops += 1
        self._stopping.set()
        running = ", ".join(sorted({turn.name for turn in self._turns if turn.has_started}))
        if self._stops == 1:
            if running:
                self._log.say(f"waiting for these jobs to finish: {running}. A second signal stops them")
            for turn in self._turns:
                turn.end_wait()
            return
        if not self._turns:
            self._services.keeper.give_up()
        if running:
            self._exit_code = BY_SIGNAL + number
            self._log.say(
                f"stopping {running}. A third signal kills them" if self._stops == 2 else f"killing {running}"
            )
        for turn in self._turns:
            turn.send_signal(signal.SIGTERM if self._stops == 2 else signal.SIGKILL)

    # ---- the file

    def _start_watching(self, content: bytes, on_edit: Callable[[Crontab], None]) -> None:
        if self._file.is_file():  # A pipe can be read only once.
            watcher = Watcher(self._file, content)
            start_thread(partial(self._watch, watcher, asyncio.get_running_loop(), on_edit), "lockd-crontab")

    def _watch(self, watcher: Watcher, loop: asyncio.AbstractEventLoop, on_edit: Callable[[Crontab], None]) -> None:
        """Reads the file in a thread of its own, because a network file system can block."""
        while not self._stops:
            time.sleep(TICK_S)
            change = watcher.poll()
            if isinstance(change, bytes):
                crontab = host.load(self._file, change)
                with suppress(RuntimeError):  # The loop has ended.
                    loop.call_soon_threadsafe(on_edit, crontab)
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
        self._declarer.note_load()
        removed = before.keys() - self._timetable.jobs.keys()
        for name in sorted(removed):
            forget = self._services.suggest("runs forget", name, "--job")
            self._log.say(f"removed. Once no host has it, retire it: {forget}", name)
        self._update_turns(crontab)

    def _update_turns(self, crontab: Crontab) -> None:
        """Gives each turn its job's current command, or ends its wait if the job has been removed."""
        if crontab.has_errors:
            return
        jobs = {job.name: job for job in crontab.jobs}
        for turn in self._turns:
            if turn.name in jobs:
                turn.update(jobs[turn.name])
            else:
                turn.end_wait()

    # ---- the cluster's jobs

    async def _catch_up(self) -> None:
        """Asks the cluster about the jobs that have been loaded until it answers, and starts those that were missed."""
        has_warned = False
        while True:
            names = self._timetable.undecided
            try:
                async with self._services.connection.client() as client:
                    known = await known_jobs(client, names)
                break
            except LockdError as error:
                problem = describe_error(error)
                if type(error) in _MISCONFIGURED and not self._has_reached_cluster and not self._stops:
                    self._log.say(f"cannot use the cluster: {problem}")
                    self._exit_code = _MISCONFIGURED[type(error)]
                    self._stop(signal.SIGTERM)
                    return
            if not has_warned:
                has_warned = True
                self._log.say(f"warning: cannot reach the cluster, and keeps trying: {problem}")
            await asyncio.sleep(RETRY_S)
        if has_warned or not self._has_reached_cluster:
            self._log.say("connected to the cluster")
        self._has_reached_cluster = True
        self._carry_out(self._timetable.catch_up(names, known, unix_time()))
        self._declarer.poll()
