"""A pool of worker threads that polls the job database for jobs to run, and needs no broker."""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

import structlog

from lockd.workflows.jobs import claims
from lockd.workflows.jobs.claims import JobRef, PrepareReport
from lockd.workflows.jobs.database import DatabaseDown
from lockd.workflows.jobs.retry import backoff_delay, describe_error, error_location
from lockd.workflows.jobs.store import Jobs
from lockd.workflows.jobs.worker import Worker, job_lock_prefix
from lockd.workflows.settings import CommonSettings
from lockd.workflows.steps import Workflow
from lockd_client.errors import LockdError, Unavailable

POLL_S = 1.0  # how often the database is polled; a job submitted in this process starts at once
ORPHAN_SEARCH_S = 3.0  # how often the pool searches for jobs whose worker has died
REFRESH_WAITS_S = 5.0
SKIP_TAKEN_S = 3.0  # how long a job is skipped after another worker turned out to have it
SKIP_S = 60.0  # how long a job is skipped after an unexpected error outside its steps
BACKOFF_MAX_S = 5.0  # the longest time for which no jobs are started after an error
WAITING_MAX = 200  # jobs of a kind that wait for locks or for their next attempt, besides those that run
STOP_S = 30.0

log = structlog.get_logger("lockd.workflows")


class WorkerPool:
    """Runs each job in its own thread, and at most `at_once` jobs of each workflow at a time."""

    def __init__(
        self,
        jobs: Jobs,
        workflows: Sequence[Workflow],
        common: CommonSettings,
        *,
        prepare_report: PrepareReport,
        search_interval: float = POLL_S,
    ) -> None:
        """Creates a pool that start() starts. Raises InvalidArgument if the lockd settings are invalid.

        The pool searches for new jobs every `search_interval` seconds, and whenever wake() is called.
        """
        self._search_interval = search_interval
        workflows = [replace(workflow, at_once=common.at_once or workflow.at_once) for workflow in workflows]
        self._jobs, self._workflows = jobs, workflows
        self._client = common.lockd.client()
        self._worker = Worker(
            jobs.database, self._client, workflows, outage_max=common.outage_max, prepare_report=prepare_report
        )
        self._changed = threading.Condition()
        self._threads: dict[int, tuple[str, threading.Thread]] = {}  # maps a job's number to its kind and thread
        self._skipped: dict[int, float] = {}  # maps a job's number to the time until which it is skipped
        self._stopping = self._woken = False
        self._tries, self._backoff_until = 0, 0.0
        self.problem = ""
        """The reason why no jobs can be started, or an empty string if they can."""
        self._thread = threading.Thread(target=self._run, name="lockd-workers", daemon=True)
        jobs.on_submit(lambda _job: self.wake())

    def start(self) -> None:
        self._thread.start()

    def stop(self, timeout: float = STOP_S) -> bool:
        """Stops each running step at its next check(), releases its locks, and queues its job again.

        Returns False if some steps did not stop within the timeout. The process must then exit, and their locks expire
        a few seconds later.
        """
        deadline = time.monotonic() + timeout
        with self._changed:
            self._stopping = True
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
            self._woken = True
            self._changed.notify_all()

    # ---- the thread that searches for jobs

    def _run(self) -> None:
        next_search = next_orphan_search = next_refresh = 0.0
        while not self._stopping:
            now = time.monotonic()
            with self._changed:
                searches, self._woken = self._woken or now >= next_search, False
            try:
                self._worker.poll()
                if now >= self._backoff_until:
                    for workflow in self._workflows if now >= next_orphan_search else ():
                        self._fill(workflow, self._orphaned)
                    next_orphan_search = now + ORPHAN_SEARCH_S if now >= next_orphan_search else next_orphan_search
                    for workflow in self._workflows if searches else ():
                        self._fill(workflow, self._queued)
                    next_search = now + self._search_interval if searches else next_search
                    if now >= next_refresh:
                        next_refresh = now + REFRESH_WAITS_S
                        self._worker.refresh_waits()
            except Exception as error:  # noqa: BLE001 - no job would ever start again if this thread ended
                self._on_error(error)
            with self._changed:
                self._changed.wait_for(lambda: self._stopping or self._woken, POLL_S)

    def _fill(self, workflow: Workflow, find: Callable[[str, int, set[int]], list[JobRef]]) -> None:
        """Starts as many jobs as there are free slots. Raises DatabaseDown or LockdError."""
        now = time.monotonic()
        with self._changed:
            self._skipped = {number: until for number, until in self._skipped.items() if until > now}
            mine = [number for number, (kind, _) in self._threads.items() if kind == workflow.kind]
            busy = {*mine, *self._skipped}
        at_once = workflow.at_once
        slots = min(at_once - len(mine) + self._worker.waiting(), at_once + WAITING_MAX - len(mine))
        if slots > 0:
            for ref in find(workflow.kind, slots, busy):
                self._start_job(ref)

    def _queued(self, kind: str, slots: int, busy: set[int]) -> list[JobRef]:
        return claims.queued(self._jobs.database, kind, slots, busy)

    def _orphaned(self, kind: str, slots: int, busy: set[int]) -> list[JobRef]:
        """Returns jobs that were started but whose lock is free, which means that their worker has died."""
        started = claims.started(self._jobs.database, kind, busy)
        if not started:
            return []
        prefix = job_lock_prefix(kind)
        held = {holder.name.removeprefix(prefix) for holder in self._client.list(prefix)}
        return [ref for ref in started if ref.id not in held][:slots]

    def _start_job(self, ref: JobRef) -> None:
        thread = threading.Thread(target=self._work, args=(ref,), name=f"{ref.kind}-{ref.id}", daemon=True)
        with self._changed:
            if self._stopping:
                return
            self._threads[ref.number] = ref.kind, thread
        try:
            thread.start()
        except RuntimeError:  # the system cannot start another thread
            with self._changed:
                del self._threads[ref.number]
            raise

    # ---- the threads that run jobs

    def _work(self, ref: JobRef) -> None:
        try:
            if not self._worker.work_on(ref):
                self._skip(ref, SKIP_TAKEN_S)
            self._tries, self.problem = 0, ""
        except (DatabaseDown, LockdError) as error:
            self._on_error(error, ref)
        except Exception as error:  # noqa: BLE001 - the job could not even be marked FAILED; let the others run
            log.error("a job cannot be processed and is skipped for now", job=ref.id, error=error_location(error))
            self._skip(ref, SKIP_S)
        finally:
            with self._changed:
                del self._threads[ref.number]
                self._woken = True
                self._changed.notify_all()

    def _skip(self, ref: JobRef, seconds: float) -> None:
        with self._changed:
            self._skipped[ref.number] = time.monotonic() + seconds

    def _on_error(self, error: Exception, ref: JobRef | None = None) -> None:
        """Backs off from starting jobs after an error, and reports the reason in the log and on the affected job."""
        if time.monotonic() < self._backoff_until:
            return
        self._tries += 1
        self._backoff_until = time.monotonic() + min(backoff_delay(self._tries), BACKOFF_MAX_S)
        problem = _describe_problem(error)
        if problem != self.problem:
            log.warning("cannot start jobs", reason=problem)
        self.problem = problem
        if ref is not None:
            with suppress(DatabaseDown):  # the reason is in the log
                claims.warn_queued(self._jobs.database, ref, f"Waiting to start: {problem}")


def _describe_problem(error: Exception) -> str:
    if not isinstance(error, DatabaseDown | LockdError):
        return f"unexpected error while looking for jobs: {error_location(error)}"
    if isinstance(error, Unavailable) and error.reason != "NO_LEADER":
        return f"lockd does not answer at {', '.join(error.endpoints)}; start it with `lockd serve`"
    return describe_error(error)
