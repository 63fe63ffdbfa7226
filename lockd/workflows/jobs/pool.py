"""A pool of worker threads that polls the job database for jobs to run, and needs no broker."""

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

import structlog

from lockd.workflows.jobs import claims
from lockd.workflows.jobs.claims import Ref, Said
from lockd.workflows.jobs.database import DatabaseDown
from lockd.workflows.jobs.retry import delay, place, told
from lockd.workflows.jobs.store import Jobs
from lockd.workflows.jobs.values import Job
from lockd.workflows.jobs.worker import Worker, job_locks
from lockd.workflows.settings import Common
from lockd.workflows.steps import Workflow
from lockd_client.errors import LockdError, Unavailable

LOOK_S = 1.0  # how often the database is polled; a job submitted in this process starts at once
LEFT_S = 3.0  # how often the pool searches for jobs whose worker has died
SHOW_WAITS_S = 5.0
PASSED_S = 3.0  # how long a job is skipped after another worker turned out to have it
SKIP_S = 60.0  # how long a job is skipped after an unexpected error outside its steps
REST_MAX_S = 5.0  # the longest time for which no jobs are started after an error
WAITING_MAX = 200  # jobs of a kind that wait for locks or for their next attempt, besides those that run
STOP_S = 30.0

log = structlog.get_logger("lockd.workflows")


class Workers:
    """Runs each job in its own thread, and at most `at_once` jobs of each workflow at a time."""

    def __init__(
        self,
        jobs: Jobs,
        workflows: Sequence[Workflow],
        common: Common,
        *,
        tell: Callable[[Job, Said], Said],
        finds_every: float = LOOK_S,
    ) -> None:
        """Creates a pool that start() starts. Raises InvalidArgument if the lockd settings are invalid.

        `prepare_report` is Reports.prepare. The pool searches for new jobs every `search_interval` seconds, and
        whenever wake() is called.
        """
        self._finds_every = finds_every
        workflows = [replace(workflow, at_once=common.at_once or workflow.at_once) for workflow in workflows]
        self._jobs, self._workflows = jobs, workflows
        self._client = common.lockd.client()
        self._worker = Worker(jobs.database, self._client, workflows, outage_max=common.outage_max, tell=tell)
        self._changed = threading.Condition()
        self._threads: dict[int, tuple[str, threading.Thread]] = {}  # maps a job's number to its kind and thread
        self._passed: dict[int, float] = {}  # maps a job's number to the time until which it is skipped
        self._stops = self._has_news = False
        self._tries, self._rests_until, self._trouble = 0, 0.0, ""
        self._thread = threading.Thread(target=self._run, name="lockd-workers", daemon=True)
        jobs.on_submit(lambda _job: self.wake())

    def start(self) -> None:
        self._thread.start()

    @property
    def is_alive(self) -> bool:
        return self._thread.is_alive()

    @property
    def trouble(self) -> str:
        """The reason why no jobs can be started, or an empty string if they can."""
        return self._trouble

    def stop(self, timeout: float = STOP_S) -> bool:
        """Stops each running step at its next check(), releases its locks, and queues its job again.

        Returns False if some steps did not stop within the timeout. The process must then exit, and their locks expire
        a few seconds later.
        """
        deadline = time.monotonic() + timeout
        with self._changed:
            self._stops = True
            self._changed.notify_all()
        self._worker.stop()
        with self._changed:
            has_ended = self._changed.wait_for(lambda: not self._threads, max(0.0, deadline - time.monotonic()))
        if self._thread.is_alive():
            self._thread.join(max(0.0, deadline - time.monotonic()))
        if has_ended:
            self._client.close()
        return has_ended

    def wake(self) -> None:
        """Makes the pool search for new jobs at once."""
        with self._changed:
            self._has_news = True
            self._changed.notify_all()

    # ---- the thread that searches for jobs

    def _run(self) -> None:
        next_find = next_left = next_show = 0.0
        while not self._stops:
            now = time.monotonic()
            with self._changed:
                finds, self._has_news = self._has_news or now >= next_find, False
            try:
                self._worker.look()
                if now >= self._rests_until:
                    for workflow in self._workflows if now >= next_left else ():
                        self._fill(workflow, self._left)
                    next_left = now + LEFT_S if now >= next_left else next_left
                    for workflow in self._workflows if finds else ():
                        self._fill(workflow, self._queued)
                    next_find = now + self._finds_every if finds else next_find
                    if now >= next_show:
                        next_show = now + SHOW_WAITS_S
                        self._worker.show_waits()
            except Exception as error:  # noqa: BLE001 - no job would ever start again if this thread ended
                self._meets(error)
            with self._changed:
                self._changed.wait_for(lambda: self._stops or self._has_news, LOOK_S)

    def _fill(self, workflow: Workflow, find: Callable[[str, int, set[int]], list[Ref]]) -> None:
        """Starts as many jobs as there are free slots. Raises DatabaseDown or LockdError."""
        now = time.monotonic()
        with self._changed:
            self._passed = {number: until for number, until in self._passed.items() if until > now}
            mine = [number for number, (kind, _) in self._threads.items() if kind == workflow.kind]
            busy = {*mine, *self._passed}
        at_once = workflow.at_once
        room = min(at_once - len(mine) + self._worker.waiting(), at_once + WAITING_MAX - len(mine))
        if room > 0:
            for ref in find(workflow.kind, room, busy):
                self._begin(ref)

    def _queued(self, kind: str, room: int, busy: set[int]) -> list[Ref]:
        return claims.queued(self._jobs.database, kind, room, busy)

    def _left(self, kind: str, room: int, busy: set[int]) -> list[Ref]:
        """Returns jobs that were started but whose lock is free, which means that their worker has died."""
        begun = claims.begun(self._jobs.database, kind, busy)
        if not begun:
            return []
        prefix = job_locks(kind)
        held = {holder.name.removeprefix(prefix) for holder in self._client.list(prefix)}
        return [ref for ref in begun if ref.id not in held][:room]

    def _begin(self, ref: Ref) -> None:
        thread = threading.Thread(target=self._work, args=(ref,), name=f"{ref.kind}-{ref.id}", daemon=True)
        with self._changed:
            if self._stops:
                return
            self._threads[ref.number] = ref.kind, thread
        try:
            thread.start()
        except RuntimeError:  # the system cannot start another thread
            with self._changed:
                del self._threads[ref.number]
            raise

    # ---- the threads that run jobs

    def _work(self, ref: Ref) -> None:
        try:
            if not self._worker.work_on(ref):
                self._skip(ref, PASSED_S)
            self._tries, self._trouble = 0, ""
        except (DatabaseDown, LockdError) as error:
            self._meets(error, ref)
        except Exception as error:  # noqa: BLE001 - the job could not even be marked FAILED; let the others run
            log.error("a job cannot be processed and is skipped for now", job=ref.id, error=place(error))
            self._skip(ref, SKIP_S)
        finally:
            self._forget(ref)

    def _skip(self, ref: Ref, seconds: float) -> None:
        with self._changed:
            self._passed[ref.number] = time.monotonic() + seconds

    def _forget(self, ref: Ref) -> None:
        with self._changed:
            del self._threads[ref.number]
            self._has_news = True
            self._changed.notify_all()

    def _meets(self, error: Exception, ref: Ref | None = None) -> None:
        """Backs off from starting jobs after an error, and reports the reason in the log and on the affected job."""
        if time.monotonic() < self._rests_until:
            return
        self._tries += 1
        self._rests_until = time.monotonic() + min(delay(self._tries), REST_MAX_S)
        trouble = _explained(error)
        if trouble != self._trouble:
            log.warning("cannot start jobs", reason=trouble)
        self._trouble = trouble
        if ref is not None:
            try:
                claims.tell_queued(self._jobs.database, [ref], f"Waiting to start: {trouble}")
            except DatabaseDown:  # the reason is in the log
                return


def _explained(error: Exception) -> str:
    if not isinstance(error, DatabaseDown | LockdError):
        return f"unexpected error while looking for jobs: {place(error)}"
    if isinstance(error, Unavailable) and error.reason != "NO_LEADER":
        return f"lockd does not answer at {', '.join(error.endpoints)}; start it with `lockd serve`"
    return told(error)
