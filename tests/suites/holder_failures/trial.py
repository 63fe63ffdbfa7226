"""Runs one cell: it starts the holder, queues the next one, injects the failure, and judges the result."""

import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from enum import StrEnum
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

import psutil

from lockd.supervision.kernel import read_available
from lockd_client import LockdClient, LockdError
from tests.suites.holder_failures import work
from tests.suites.holder_failures.cells import SIGNALS, Cell
from tests.suites.holder_failures.holders import HOLDERS, Setting
from tests.suites.holder_failures.journal import NEXT, Journal
from tests.support.cluster import ROOT, Cluster
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.proxy import Proxy

SET_UPS_MAX = 3
TIME_LIMIT_S = 8
"""The time limit must outlast the set-up, so each repetition adds this much to it."""
POLL_S = 0.1
HIDDEN_S = 2.0
"""Hidden work goes on for this long after its parents have died."""


class Verdict(StrEnum):
    PASSED = "passed"
    OVERLAP = "overlap"
    FALSE_SUCCESS = "false success"
    STUCK = "stuck"
    """Something that had to follow the failure did not happen, such as the next holder's turn."""
    NOT_SET_UP = "not set up"
    """The failure could not be injected into a healthy holder, for example because a stall used up its lease."""


class Result(NamedTuple):
    cell: Cell
    verdict: Verdict
    detail: str = ""
    set_ups: int = 1


def run_cell(cluster: Cluster, cell: Cell, plant: str | None = None) -> Result:
    """Runs a cell. Only a failed set-up is repeated, and only if nothing wrong was observed during it."""
    for set_ups in range(1, SET_UPS_MAX + 1):
        with ExitStack() as stack:
            result = _Trial(stack, cluster, cell, plant, set_ups).run()._replace(set_ups=set_ups)
        if result.verdict is not Verdict.NOT_SET_UP:
            break
    return result


class _Trial:
    """One attempt at a cell. `stack` ends everything that it starts."""

    def __init__(self, stack: ExitStack, cluster: Cluster, cell: Cell, plant: str | None, set_ups: int) -> None:
        self._stack, self._cell = stack, cell
        self._action, _, self._target = cell.failure.partition(":")
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lockd-holder-")))
        self._client: LockdClient = stack.enter_context(cluster.client(timeout=TIMEOUT_S))
        self._proxy = stack.enter_context(Proxy(cluster.nodes[1].port))
        self._journal = Journal(self._folder)
        self._failure = stack.enter_context(ExitStack())
        """Closing this stack undoes the failure, as far as that is possible."""
        self._is_over = threading.Event()
        self._processes: list[psutil.Process] = []
        os.mkfifo(self._folder / "output")
        self._output = os.open(self._folder / "output", os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, self._output)
        self._printed = b""
        self._environment = cluster.client_environments(1)[0]
        kind = HOLDERS[cell.holder]
        arguments = [str(self._folder), str(cell.tidy_s), *(["own-group"] if cell.has_own_group else [])]
        if cell.failure == "hidepid":
            arguments.append("hidden")
        setting = Setting(
            name=f"cell_{os.urandom(6).hex()}",
            folder=self._folder,
            work=[sys.executable, "-I", "-S", work.__file__, *arguments],
            environment=self._environment | {"LOCKD_ENDPOINTS": self._proxy.endpoint},
            output=self._folder / "output",
            lasting=kind.lock_roles.index(self._target) if self._target in kind.lock_roles else None,
            plant=plant,
            hides_processes=cell.failure == "hidepid",
            time_limit=TIME_LIMIT_S * set_ups if cell.failure == "time-limit" else None,
        )
        self._holder = kind(setting)

    def run(self) -> Result:
        verdict, detail = Verdict.NOT_SET_UP, ""
        try:
            self._set_up()
            verdict = Verdict.STUCK
            self._follow()
            verdict = Verdict.PASSED
        except (AssertionError, OSError, LockdError, psutil.Error, subprocess.SubprocessError) as error:
            detail = f"{type(error).__name__}: {error}"
        if overlap := self._journal.overlap():
            verdict, detail = Verdict.OVERLAP, overlap
        elif self._processes and self._holder.claims_success(self._client) and not self._journal.writers("finished"):
            verdict, detail = Verdict.FALSE_SUCCESS, "the work is recorded as done, but no attempt has finished"
        self._drain()
        printed = self._printed.replace(b"\0", b"").decode(errors="replace")
        return Result(self._cell, verdict, f"{detail}\n{printed}".strip() if detail else "")

    # ---- before the failure

    def _set_up(self) -> None:
        holder, journal = self._holder, self._journal
        self._stack.callback(self._end_processes)
        holder.start()
        self._wait("the work starts", lambda: journal.writers("working") or holder.process.poll() is not None)
        assert journal.writers("working"), "the holder has exited"
        worker = psutil.Process(int(journal.writers("started")[0]))
        supervisors = eventually(lambda: holder.supervisors(worker), every_s=POLL_S)
        top = supervisors[holder.roles[0]]
        self._processes = [top, *top.children(recursive=True)]
        tokens = {}
        for role, name in zip(holder.lock_roles, holder.locks, strict=True):
            holds = self._client.holders(name)
            assert holds, f"{name} is not held"
            tokens[role] = name, holds[0].token
            self._queue_next_holder(name)
        is_healthy = worker.is_running() and len(journal.writers("started")) == 1 and not journal.writers("signalled")
        assert is_healthy, "the work was disturbed before the failure"
        if self._target in tokens:
            self._take_away(*tokens[self._target])
        else:
            self._inject(supervisors, worker)

    def _queue_next_holder(self, name: str) -> None:
        """Lets a thread wait for the lock, and keep it until the trial is over."""
        lock = self._client.lock(name, ttl=10 * TIMEOUT_S)

        def hold() -> None:
            with suppress(LockdError), lock:  # The client is closed at the end, which also ends a wait.
                self._journal.note_next_holder()
                self._is_over.wait()

        threading.Thread(target=hold, daemon=True).start()
        self._wait("the next holder waits", lambda: self._client.get(name).waiters or self._next_holders())

    # ---- the failure

    def _inject(self, supervisors: dict[str, psutil.Process], worker: psutil.Process) -> None:
        action, target = self._action, self._target
        if action == "none":
            (self._folder / "finish").touch()
        elif action == "time-limit":
            pass  # The holder was started with a limit.
        elif action == "crash":
            (command,) = supervisors[self._holder.roles[-1]].children()
            command.kill()
        elif action == "hidepid":
            shells = takewhile(lambda each: each not in supervisors.values(), worker.parents())
            _signal_each(list(shells)[::-1], signal.SIGUSR1)  # After SIGKILL, the work would be stopped at once.
            sleep_in_real_time(HIDDEN_S)
            (self._folder / "finish").touch()
        elif target == "witness":
            groups = {os.getpgid(worker.ppid()), os.getpgid(worker.pid)}
            siblings = supervisors[self._holder.roles[-2]].children()
            (witness,) = [each for each in siblings if each.name().startswith("witness")]
            witness.kill()
            for group in groups:
                with suppress(ProcessLookupError):
                    os.killpg(group, signal.SIGTERM)
        elif action == "kill":
            supervisors[target].kill()
        elif action in SIGNALS:
            number = signal.Signals[f"SIG{action}"]
            if target == "group":
                os.killpg(os.getpgid(worker.pid), number)
            elif target == "all":
                _signal_each(self._processes, number)
            else:
                supervisors[target].send_signal(number)
        else:
            if action == "stop":
                supervisors[target].suspend()
                self._failure.callback(_signal_each, [supervisors[target]], signal.SIGCONT)
            if action == "blocked-output":
                self._fill_output()
            assert self._proxy.connections, "the holder has not connected through the proxy"
            self._failure.enter_context(self._proxy.blocked())

    def _fill_output(self) -> None:
        for size in 4096, 1:
            with suppress(BlockingIOError):
                while True:
                    os.write(self._output, bytes(size))

    def _take_away(self, name: str, token: int) -> None:
        options = ["--yes", "--reason", "a test"] if self._action == "break" else []
        command = [sys.executable, "-m", "lockd", self._action, name, "--token", str(token), *options]
        done = subprocess.run(
            command, cwd=ROOT, env=self._environment, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert done.returncode == 0, done.stderr

    # ---- after the failure

    def _follow(self) -> None:
        holder, journal = self._holder, self._journal
        self._wait("the next holder gets every lock", lambda: self._next_holders() == len(holder.locks))
        self._wait("the work ends", lambda: journal.overlap() or not journal.is_work_alive())
        if journal.overlap():
            return
        self._failure.close()

        def has_settled() -> bool:
            self._drain()
            return holder.has_settled()

        self._wait("the holder settles", has_settled)
        if self._action == "none":
            assert holder.claims_success(self._client), "the finished work is not recorded as done"

    def _next_holders(self) -> int:
        return self._journal.writers("started").count(NEXT)

    def _wait(self, what: str, condition: Callable[[], object]) -> None:
        try:
            eventually(condition, every_s=POLL_S)
        except AssertionError:
            raise AssertionError(f"not within {TIMEOUT_S:g} s: {what}") from None

    def _drain(self) -> None:
        self._printed += read_available(self._output)

    def _end_processes(self) -> None:
        self._is_over.set()
        _signal_each(self._processes, signal.SIGKILL)
        if process := getattr(self._holder, "process", None):
            process.kill()
            process.wait(TIMEOUT_S)


def _signal_each(processes: list[psutil.Process], number: int) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
