"""A worker takes jobs up, one in each thread that asks it to, and looks after those that it has."""

import threading
from collections.abc import Callable, Iterable
from functools import partial

import structlog

from lockd.workflows.jobs import claims
from lockd.workflows.jobs.claims import Cancelled, Claim, Ref, Said, Taken, seen_token
from lockd.workflows.jobs.context import Halt, JobRun, Phase
from lockd.workflows.jobs.database import Database, DatabaseDown
from lockd.workflows.jobs.executor import finish
from lockd.workflows.jobs.locks import Hand, Lost
from lockd.workflows.jobs.values import Job, State
from lockd.workflows.steps import Stopped, Workflow
from lockd_client import LockdClient

log = structlog.get_logger("lockd.workflows")


def job_lock(ref: Ref) -> str:
    """Whoever holds it works on the job."""
    return f"{job_locks(ref.kind)}{ref.id}"


def job_locks(kind: str) -> str:
    """How the names of the locks of these jobs begin."""
    return f"job:{kind}:"


class Worker:
    """Thread-safe."""

    def __init__(
        self,
        database: Database,
        client: LockdClient,
        workflows: Iterable[Workflow],
        *,
        outage_max: float,
        tell: Callable[[Job, Said], Said],
    ) -> None:
        """outage_max: seconds for which trouble is waited out. tell: as JobRun's."""
        self._database, self._client, self._tell = database, client, tell
        self._workflows = {workflow.kind: workflow for workflow in workflows}
        self._outage_max = outage_max
        self._runs: dict[int, tuple[JobRun, int]] = {}  # with the fencing token, by the job's number
        self._changing = threading.Lock()
        self._stops = False

    def work_on(self, ref: Ref) -> bool:
        """Until the job has ended, or stop() was called. False where it is another worker's, or has ended before.

        Raises DatabaseDown and lockd_client's errors, where nothing was begun.
        """
        workflow = self._workflows[ref.kind]
        hand = Hand(self._client, workflow.owner(ref.id), lambda: self._halt(ref.number, Halt.LOST))
        try:
            token = hand.take_job(job_lock(ref))
            if not token:
                return False
            highest = seen_token(self._database, ref.number)
            # A higher one is another worker's that came later, unless lockd has lost its state and counts anew.
            if highest >= token and not self._client.check_token(job_lock(ref), token):
                return False
            claim = Claim(self._database, ref.number, token)
            job, failure = claim.take(highest)
            run = JobRun(job, claim, hand, self._tell, partial(self._resume, workflow.at_once))
            with self._changing:
                self._runs[ref.number] = run, token
                if self._stops:
                    run.halt(Halt.STOPS)
            self._work(run, job, failure, claim, workflow)
        except (Taken, Lost):
            return False
        finally:
            with self._changing:
                self._runs.pop(ref.number, None)
            hand.close()
        return True

    def waiting(self) -> int:
        """Returns the number of its jobs that wait for locks or for their next attempt."""
        with self._changing:
            return sum(run.is_waiting for run, _ in self._runs.values())

    def look(self) -> None:
        """To be called each second or so: finds jobs that were deleted, or are another's. Raises DatabaseDown."""
        with self._changing:
            tokens = {number: token for number, (_, token) in self._runs.items()}
        for number, was_deleted in claims.lost_to(self._database, tokens).items() if tokens else ():
            self._halt(number, Halt.DELETED if was_deleted else Halt.LOST, interrupts=True)

    def show_waits(self) -> None:
        """Raises DatabaseDown, and lockd_client's errors."""
        with self._changing:
            runs = [run for run, _ in self._runs.values() if run.is_waiting]
        for run in runs:
            run.show_waits()

    def stop(self) -> None:
        """Each job stops at its next check(), and nothing new is begun."""
        with self._changing:
            self._stops = True
            numbers = list(self._runs)
        for interrupts in (False, True):  # to interrupt one takes a while where lockd does not answer
            for number in numbers:
                self._halt(number, Halt.STOPS, interrupts=interrupts)

    def _resume(self, limit: int, run: JobRun) -> bool:
        """Gives a run its slot back after a backoff, unless `limit` jobs are active."""
        with self._changing:
            if sum(each.phase is Phase.ACTIVE and not each.is_waiting for each, _ in self._runs.values()) >= limit:
                return False
            run.phase = Phase.ACTIVE
            return True

    def _halt(self, number: int, why: Halt, *, interrupts: bool = False) -> None:
        """interrupts: not where lockd's client calls, which may not be called from there."""
        with self._changing:
            run, _ = self._runs.get(number, (None, 0))
        if run is not None:
            run.halt(why)
            if interrupts:
                run.interrupt()

    def _work(self, run: JobRun, job: Job, failure: str | None, claim: Claim, workflow: Workflow) -> None:
        """Raises Taken, DatabaseDown."""
        log.info("takes up a job", kind=job.kind, job=job.id, done=len(job.done))
        try:
            if finish(run, job, failure, workflow, self._outage_max):
                claim.remove()
        except Stopped as error:
            log.info("lets go of a job", kind=job.kind, job=job.id, reason=str(error))
            try:
                claim.write({"state": State.QUEUED, "waits_for": []})
            except (Taken, Cancelled, DatabaseDown):  # it is found again by its row
                return
