"""Claims jobs, runs each in the calling thread, and stops those that are cancelled or taken over."""

import math
import threading
import time
from contextlib import suppress

import structlog

from lockd.workflows.jobs import claims
from lockd.workflows.jobs.claims import Cancelled, Claim, ClaimLost, JobRef, PrepareReport, last_token
from lockd.workflows.jobs.context import Halt, JobRun
from lockd.workflows.jobs.database import Database, DatabaseDown
from lockd.workflows.jobs.executor import finish
from lockd.workflows.jobs.locks import JobLocks, LocksLost
from lockd.workflows.jobs.slots import Slot
from lockd.workflows.jobs.threads import OutOfThreads
from lockd.workflows.jobs.values import Job, State
from lockd.workflows.steps import Stopped, Workflow
from lockd_client import LockdClient

log = structlog.get_logger("lockd.workflows")


def job_lock_prefix(kind: str) -> str:
    """Returns the prefix of the job locks of one kind. A worker must hold PREFIX + ID to run a job."""
    return f"job:{kind}:"


class Worker:
    """Runs jobs on behalf of a WorkerPool, and keeps track of the runs in progress. It is thread-safe."""

    def __init__(
        self,
        database: Database,
        client: LockdClient,
        workflow: Workflow,
        *,
        outage_max: float,
        prepare_report: PrepareReport,
    ) -> None:
        """Creates a worker that retries transient errors for `outage_max` seconds."""
        self._database, self._client, self._prepare_report = database, client, prepare_report
        self._workflow = workflow
        self._outage_max = outage_max
        self._runs: dict[int, tuple[JobRun, int]] = {}  # maps a job's number to its run and fencing token
        self._mutex = threading.Lock()
        self._stopping = False
        self.last_claim = -math.inf
        """The monotonic time at which a job was last claimed, which takes both lockd and the job database."""

    @property
    def problem(self) -> str:
        """The reason why a running job cannot store its progress, or an empty string if all can."""
        with self._mutex:
            return next(filter(None, (run.problem for run, _ in self._runs.values())), "")

    def work_on(self, ref: JobRef, slot: Slot) -> bool:
        """Runs a job until it ends or stop() is called. Returns False if another worker has it or it has ended.

        Raises DatabaseDown, LockdError or OutOfThreads if the job cannot be started, or has had to be queued again.
        """
        job_lock = job_lock_prefix(ref.kind) + ref.id
        locks = JobLocks(self._client, self._workflow.owner(ref.id), lambda: self._halt(ref.number, Halt.LOST))
        try:
            token = locks.acquire_job_lock(job_lock)
            if not token:
                return False
            highest = last_token(self._database, ref.number)
            # A higher token belongs to a later worker, unless lockd has lost its state and restarted its count.
            if highest >= token and not self._client.check_token(job_lock, token):
                return False
            claim = Claim(self._database, ref.number, token)
            job, failure = claim.take(highest)
            self.last_claim = time.monotonic()
            run = JobRun(job, claim, locks, slot, self._prepare_report)
            with self._mutex:
                self._runs[ref.number] = run, token
                if self._stopping:
                    run.halt(Halt.SHUTDOWN)
            self._work(run, job, failure, claim)
        except ClaimLost, LocksLost:
            return False
        finally:
            with self._mutex:
                self._runs.pop(ref.number, None)
            locks.close()
        return True

    def poll(self) -> None:
        """Halts the runs of jobs that were cancelled, deleted or taken over. Call it about once a second.

        Raises DatabaseDown if the job database is unreachable.
        """
        with self._mutex:
            tokens = {number: token for number, (_, token) in self._runs.items()}
            runs = [run for run, _ in self._runs.values()]
        for run in runs:
            run.interrupt()  # a run that has lost one lock may be waiting for another
        for number, was_deleted in claims.jobs_to_stop(self._database, tokens).items() if tokens else ():
            self._halt(number, Halt.DELETED if was_deleted else Halt.LOST, interrupts=True)

    def refresh_waits(self) -> None:
        """Updates the owners that each waiting job is waiting for. Raises DatabaseDown or LockdError."""
        with self._mutex:
            runs = [run for run, _ in self._runs.values()]
        for run in runs:
            run.refresh_waits()

    def stop(self) -> None:
        """Halts every run at its next check(), including runs that start later."""
        with self._mutex:
            self._stopping = True
            numbers = list(self._runs)
        for interrupts in (False, True):  # halt all runs first, because interrupting one is slow if lockd is down
            for number in numbers:
                self._halt(number, Halt.SHUTDOWN, interrupts=interrupts)

    def _halt(self, number: int, reason: Halt, *, interrupts: bool = False) -> None:
        """Halts a job's run, if there is one. With `interrupts`, this also ends its wait for locks.

        Interrupting calls the lockd client, so it is not allowed in one of the client's callbacks.
        """
        with self._mutex:
            run, _ = self._runs.get(number, (None, 0))
        if run is not None:
            run.halt(reason)
            if interrupts:
                run.interrupt()

    def _work(self, run: JobRun, job: Job, failure: str | None, claim: Claim) -> None:
        """Runs a claimed job, and queues it again if the run is stopped. Raises ClaimLost, or like work_on()."""
        log.info("running job", kind=job.kind, job=job.id, done=len(job.done))
        try:
            if finish(run, job, failure, self._workflow, self._outage_max):
                claim.remove()
        except Stopped as error:
            log.info("job interrupted", kind=job.kind, job=job.id, reason=str(error))
            with suppress(ClaimLost, Cancelled, DatabaseDown):  # another worker will find the job in its present state
                claim.write({"state": State.QUEUED, "waits_for": []})
                if self._stopping:
                    claim.report_interruption(claims.WORKER_STOPPED)
                elif run.has_lost_locks or isinstance(error, LocksLost):
                    claim.report_interruption(claims.LOCKS_LOST)
            if isinstance(error, OutOfThreads):
                raise
