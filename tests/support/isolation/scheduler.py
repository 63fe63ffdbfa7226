"""Forks a worker for each test file, and passes the workers' results to pytest's hooks."""

import signal
import tempfile
import time
import warnings
from collections import deque
from contextlib import suppress
from functools import partial
from multiprocessing.connection import wait
from typing import Any, Literal

import pytest

from tests.support.isolation.forks import Fork
from tests.support.isolation.messages import Borrow, Finished, Message, Reported, Started, Stopped, Warned
from tests.support.isolation.sharing import Keeper, Keepers
from tests.support.isolation.worker import run_tests


class Worker(Fork):
    """The process that runs the tests of one file.

    If it `is_alone`, each result is printed at once, in order with what the test or pdb prints. Otherwise a test is
    reported when it has finished, so that the lines of different tests do not mix.
    """

    def __init__(self, items: list[pytest.Item], *, is_alone: bool) -> None:
        self.unfinished = deque(items)
        self.borrowed: list[Keeper] = []
        self.has_failures = False
        self._config = items[0].config
        self._is_alone = is_alone
        self._item = items[0]
        self._began = time.monotonic()
        self._is_announced = False
        self._unreported: list[pytest.TestReport] = []
        self._phase: Literal["call", "teardown"] = "call"
        self._output = tempfile.TemporaryFile(), tempfile.TemporaryFile()  # noqa: SIM115  # close_output() closes them.
        super().__init__(partial(run_tests, items, self._output, in_step=is_alone))

    def reply(self, data: bytes) -> None:
        with suppress(ConnectionError):  # The next read notices that the worker has died.
            self.link.send_bytes(data)

    def handle(self, message: Started | Reported | Finished | Warned) -> None:
        hook = self._config.hook
        match message:
            case Started():
                self._start()
            case Reported(data):
                self._add(hook.pytest_report_from_serializable(config=self._config, data=data))
            case Finished():
                self._finish()
                self.unfinished.popleft()
            case Warned(nodeid, name, text, filename, line_number):
                category = type(name, (Warning,), {})  # Importing the real class would change all later workers.
                warning = warnings.WarningMessage(text, category, filename, line_number)
                arguments = {"warning_message": warning, "when": "runtest", "nodeid": nodeid, "location": None}
                hook.pytest_warning_recorded.call_historic(kwargs=arguments)
        if self._is_alone:
            self.reply(b"")

    def report_crash(self, code: int) -> None:
        """Fails the test that the process was running or about to run, or else its last one."""
        if self.unfinished and self.unfinished[0] is not self._item:
            self._start()
        how = f"was killed by signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exited with code {code}"
        sections = []
        for name, file in zip(("stdout", "stderr"), self._output, strict=True):
            file.seek(0)
            if text := file.read().decode(errors="replace"):
                sections.append((f"Captured {name} {self._phase}", text))
        nodeid, location, duration = self._item.nodeid, self._item.location, time.monotonic() - self._began
        reason = f"the test's process {how}"
        self._add(pytest.TestReport(nodeid, location, {}, "failed", reason, self._phase, sections, duration))
        self._finish()
        if self.unfinished:
            self.unfinished.popleft()

    def close_output(self) -> None:
        for file in self._output:
            file.close()

    def _start(self) -> None:
        self._item = self.unfinished[0]
        self._began = time.monotonic()
        self._phase = "call"
        self._is_announced = False
        if self._is_alone:
            self._report()

    def _add(self, report: pytest.TestReport) -> None:
        self._unreported.append(report)
        self.has_failures |= report.failed
        if report.when != "setup" or not report.passed:
            self._phase = "teardown"
        if self._is_alone:
            self._report()

    def _finish(self) -> None:
        self._report()
        self._item.ihook.pytest_runtest_logfinish(nodeid=self._item.nodeid, location=self._item.location)

    def _report(self) -> None:
        hook = self._item.ihook
        if not self._is_announced:
            self._is_announced = True
            hook.pytest_runtest_logstart(nodeid=self._item.nodeid, location=self._item.location)
        while self._unreported:
            hook.pytest_runtest_logreport(report=self._unreported.pop(0))


class Scheduler:
    """Starts the files in the order of their first tests, as many at a time as --jobs allows."""

    def __init__(self, session: pytest.Session) -> None:
        self._session = session
        self._is_debugging = bool(session.config.getoption("usepdb", False) or session.config.getoption("trace", False))
        self._jobs = 1 if self._is_debugging else max(1, session.config.getoption("jobs"))
        files: dict[str, list[pytest.Item]] = {}
        for item in session.items:
            files.setdefault(item.nodeid.partition("::")[0], []).append(item)
        self._waiting = deque(files.values())
        self._workers: list[Worker] = []
        self._keepers = Keepers()

    def run(self) -> None:
        reporter: Any = self._session.config.pluginmanager.getplugin("terminalreporter")
        if reporter and self._jobs > 1:
            reporter.showfspath = False
        handler = signal.getsignal(signal.SIGINT)
        if self._is_debugging:
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for pdb. A worker reports what ends a test.
        try:
            while self._waiting or self._workers:
                while self._waiting and len(self._workers) < self._jobs:
                    self._workers.append(Worker(self._waiting.popleft(), is_alone=self._jobs == 1))
                self._serve_next_message()
        finally:
            signal.signal(signal.SIGINT, handler)
            try:
                self._stop_workers()
            finally:
                unstopped = self._keepers.stop()
        if unstopped:
            self._session.shouldfail = f"the teardown of {', '.join(unstopped)} failed"
        self._stop_if_asked()

    def _serve_next_message(self) -> None:
        starting = [(each, keeper) for each in self._workers for keeper in each.borrowed if keeper.offer is None]
        ready = wait([each.link for each in self._workers] + [keeper.link for _, keeper in starting])
        for worker, keeper in starting:
            if keeper.link in ready:
                worker.reply(keeper.receive_offer())
        for worker in [each for each in self._workers if each.link in ready]:
            try:
                message = worker.link.recv()
            except EOFError, OSError:
                self._retire(worker)
            else:
                self._handle(worker, message)

    def _handle(self, worker: Worker, message: Message) -> None:
        match message:
            case Borrow(fixture):
                worker.borrowed.append(keeper := self._keepers.lend(fixture))
                if keeper.offer is not None:
                    worker.reply(keeper.offer)
            case Stopped(reason, exit_code):
                pytest.exit(reason, exit_code)
            case _:
                worker.handle(message)
                if isinstance(message, Finished):
                    self._stop_if_asked()

    def _retire(self, worker: Worker) -> None:
        code = worker.join()
        self._workers.remove(worker)
        if code != 0 or worker.unfinished:
            worker.report_crash(code)
        worker.close_output()
        if worker.unfinished:
            self._waiting.appendleft(list(worker.unfinished))
        for keeper in worker.borrowed:  # A test that has failed may have left the server in any state.
            self._keepers.take_back(keeper, is_spoiled=worker.has_failures)
        self._stop_if_asked()

    def _stop_if_asked(self) -> None:
        if self._session.shouldfail:
            raise self._session.Failed(self._session.shouldfail)
        if self._session.shouldstop:
            raise self._session.Interrupted(self._session.shouldstop)

    def _stop_workers(self) -> None:
        """Lets each worker end its test and tear down its fixtures, unless Ctrl-C comes meanwhile."""
        for worker in self._workers:
            worker.link.close()
        try:
            for worker in self._workers:
                worker.join()
        finally:
            for worker in self._workers:
                worker.kill()
                worker.join()
                worker.close_output()
