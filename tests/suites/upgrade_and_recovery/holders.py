"""Keeps locks held by real `lockd run` processes, and observes their work without asking lockd."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.suites.faults.workloads.holders import HELD
from tests.suites.holder_failures import work
from tests.suites.holder_failures.journal import Journal
from tests.suites.upgrade_and_recovery.hosts import Hosts
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, eventually

TTL_S = 30
LOCK_LOST = 75


class Contest:
    """A holder that works until its lock is lost, and a rival that waits for that lock all the while.

    The holder's work ignores SIGTERM. Both write to one journal, which shows whether their work overlapped.
    """

    def __init__(self, hosts: Hosts, name: str, processes: ExitStack, *, is_old: bool = False) -> None:
        """Starts both, and waits until the holder is working. `processes` ends them when it is closed."""
        self.name, self._hosts, self._processes = HELD + name, hosts, processes
        self._folder = hosts.folder / name
        self._folder.mkdir()
        self._journal = Journal(self._folder)
        self._holder = self._start("holder", is_old)
        eventually(lambda: self._journal.writers("started"))
        self._rival = self._start("rival", not is_old)
        with hosts.client() as client:
            eventually(lambda: client.get(self.name).waiters, every_s=0.1)
        processes.callback((self._folder / "finish").touch)

    def _start(self, role: str, is_old: bool) -> subprocess.Popen[bytes]:
        command = [sys.executable, work.__file__, str(self._folder), "inf"]
        with self._output(role).open("wb") as output:
            process = subprocess.Popen(
                [*self._hosts.program(is_old=is_old), "run", self.name, "--ttl", f"{TTL_S}s", "--", *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=ROOT,
                env=self._hosts.client_environments(1)[0],
                start_new_session=True,
            )
        self._processes.callback(process.wait)
        self._processes.callback(process.kill)
        return process

    def _output(self, role: str) -> Path:
        return self._folder / f"{role}.log"

    def _describe(self, problem: str) -> str:
        outputs = [f"the {role} printed {self._output(role).read_text()!r}" for role in ("holder", "rival")]
        return f"{self.name}: {problem}; {'; '.join(outputs)}"

    def check_held(self) -> None:
        """Asserts that the holder has worked undisturbed so far, and that the rival is still waiting."""
        assert self._holder.poll() is None, self._describe("the holder has ended")
        assert not self._journal.writers("signalled"), self._describe("the holder was told to stop")
        assert len(self._journal.writers("started")) == 1, self._describe("the lock was granted twice")
        assert self._rival.poll() is None, self._describe("the rival has given up")

    def check_passed_on(self) -> None:
        """Waits until the holder has reported its loss and the rival has worked, and asserts that they took turns."""
        assert self._rival.wait(2 * TTL_S + TIMEOUT_S) == 0, self._describe("the rival has failed")
        assert not (overlap := self._journal.overlap()), self._describe(overlap)
        assert not self._journal.is_work_alive(), self._describe("the holder is still working")
        assert self._holder.wait(TIMEOUT_S) == LOCK_LOST, self._describe("the holder did not report its loss")
