"""A steps.Run for tests that needs no job engine. It remembers values as JSON, and takes its locks in a real lockd."""

import json
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from lockd.workflows.handover import Settings, build_workflow
from lockd.workflows.steps import Mark, Stopped
from lockd_client import LockdClient
from lockd_client.locks import Lock


class SmallRun:
    """Runs steps directly, with two hooks for tests.

    `at` is called wherever the run could be stopped, so that a test can inspect it, or end it by raising. `moment` is
    called before and after each call that a step makes to the run.
    """

    lockd = None

    def __init__(self, client: LockdClient, spec: Mapping[str, Any], job_id: str = "job-1") -> None:
        self.client = client
        self.spec = spec
        self.job_id = job_id
        self.reports: list[tuple[str, str]] = []
        self.statuses: list[str] = []
        self.done: list[str] = []
        self.progressed: list[tuple[int, int]] = []
        self.at: Callable[[], object] = lambda: None
        self.moment: Callable[[], object] = lambda: None
        self.pauses: list[float] = []
        self.memory = "{}"
        self._locks: dict[str, Lock] = {}

    @property
    def messages(self) -> list[str]:
        return [message for _, message in self.reports]

    def stored_spec(self) -> Mapping[str, Any]:
        return self.spec

    def recall(self, key: str, default: Any = None) -> Any:
        return json.loads(self.memory).get(key, default)

    def remember(self, **values: Any) -> None:
        self.moment()
        self.memory = json.dumps(json.loads(self.memory) | values)
        self.moment()

    def report(self, message: str, level: str = "INFO") -> None:
        self.reports.append((level, message))
        self.moment()

    def show_output(self, output: Mapping[str, Any]) -> None:
        self.remember(output=output)

    def status(self, message: str) -> None:
        self.statuses.append(message)

    def notify(self, message: str, level: str | None) -> None:
        self.statuses.append(message)
        if level:
            self.reports.append((level, message))

    def progress(self, complete: int, total: int) -> None:
        self.progressed.append((complete, total))

    def add_label(self, name: str, value: str) -> None:
        raise NotImplementedError

    def set_mark(self, name: str, mark: Mark | None) -> None:
        """Stores nothing. test_order.py covers marks, with the real engine."""

    def newer_marks(self, subject: str) -> list[tuple[str, Mark]]:
        return []

    def lock(
        self,
        *,
        exclusive: Collection[str] = (),
        shared: Collection[str] = (),
        identities: Mapping[str, str] | None = None,
    ) -> None:
        """Takes the named locks only. test_identity.py covers the locks on identities, with the real engine."""
        for names, is_shared in ((exclusive, False), (shared, True)):
            for name in names:
                if name not in self._locks:
                    lock = self.client.lock(name, owner=f"handover:{self.job_id}", shared=is_shared, ttl=30)
                    lock.acquire()
                    self._locks[name] = lock

    def take_slots(self, names: Collection[str], size: int) -> None:
        for name in names:
            lock = self._locks[name] = self.client.semaphore(name, slots=size, owner=f"handover:{self.job_id}", ttl=30)
            lock.acquire()

    def unlock(self, *names: str) -> None:
        self.moment()
        for name in names:
            if lock := self._locks.pop(name, None):
                lock.release()

    def recording(self, name: str, key: str, keep: float) -> AbstractContextManager[Callable[[], None]]:
        """Records nothing. event/test_changed_database.py covers that, with the real engine."""
        return nullcontext(lambda: None)

    def wait_until(self, is_over: Callable[[], bool], owner: str, message: str) -> None:
        raise AssertionError("only the jobs of events wait in this way")

    def check(self) -> None:
        self.moment()
        self.at()
        if lost := [name for name, lock in self._locks.items() if not lock.owned]:
            raise Stopped(f"{lost[0]} is lost")

    def lease_remaining(self) -> float:
        return min((lock.remaining() for lock in self._locks.values()), default=0.0)

    def is_halted(self) -> bool:
        return False

    def pause(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.check()

    def work(self, settings: Settings, on_step: Callable[[str], object] = lambda name: None) -> None:
        """Runs the handover's steps, starting with the first one that is not done."""
        for step in build_workflow(settings).steps:
            if step.name not in self.done:
                on_step(step.name)
                step.action(self)
                self.done.append(step.name)

    def roll_back(self, settings: Settings) -> None:
        rollback = build_workflow(settings).rollback
        assert rollback is not None
        rollback(self, "the test says so")

    def die(self) -> None:
        """Simulates kill -9: the remembered values stay, and the locks are released."""
        self.moment = lambda: None
        self.unlock(*self._locks)

    @property
    def held(self) -> dict[str, str]:
        """Returns all locks that are held in lockd, by any owner."""
        return {holder.name: holder.mode.name for holder in self.client.list()}
