"""Decides whether and where a failed or cancelled handover resumes."""

from collections.abc import Sequence
from dataclasses import replace

from lockd.workflows.databases import Address
from lockd.workflows.handover import order
from lockd.workflows.handover.ensembl_services import reset_jobs
from lockd.workflows.handover.spec import LOADED
from lockd.workflows.handover.steps import copy, datachecks, metadata
from lockd.workflows.handover.steps.drop_superseded import RETRY_PREFIXES
from lockd.workflows.jobs import Job, Jobs, State, WrongState, marks


def check_order(jobs: Jobs, job: Job) -> None:
    """Refuses a retry at once if it is bound to fail order.check_not_overtaken(). Raises WrongState."""
    if job.damage or job.memory.get(LOADED) or job.state not in (State.FAILED, State.CANCELLED):
        return
    target = Address.parse(job.spec["tgt_uri"])
    own = order.Copied.between(Address.parse(job.spec["src_uri"]), target)
    subject = order.subject_of(target)
    with jobs.database.reading() as connection:
        newer = marks.newer_than(connection, job, subject)
    for id, mark in newer:
        theirs = order.Copied.read(mark)
        if theirs.address == own.address:
            if theirs.source == own.source:
                return
            raise WrongState(
                f"the newer handover {id} has since replaced the target from another source, which a retry "
                f"would undo. {order.ADVICE}"
            )


def rewind(job: Job, *, recheck: bool = False, prefixes: Sequence[str] = ()) -> Job:
    """Returns the job as it should resume; see Jobs.retry().

    Until its metadata are loaded, a handover that ends is rolled back, so it resumes at the copy. The copy step repeats
    the datachecks if the source has changed, and `recheck` repeats them in any case. Jobs in Ensembl's services are
    submitted again. `prefixes` are those of the caller who retries.

    Raises WrongState if `recheck` comes too late.
    """
    memory = {**job.memory, RETRY_PREFIXES: list(prefixes)}
    if memory.get(LOADED):
        if recheck:
            raise WrongState(
                f"the target of handover {job.id} already has the new content, so its datachecks cannot be repeated. "
                "Retry it without a recheck, or submit the database again"
            )
        return replace(job, memory=memory | reset_jobs(copy.DISPATCH) | {order.RESUMED: True})
    memory |= reset_jobs(datachecks.KEY, copy.COPY, metadata.KEY)
    done = () if recheck or not memory.get(datachecks.CHECKED) else job.done[:1]
    return replace(job, memory=memory, done=done, progress_complete=len(done))
