"""Decides whether and where a failed or cancelled handover resumes."""

from collections.abc import Sequence
from dataclasses import replace

from lockd.workflows.databases import Address
from lockd.workflows.handover.ensembl_services import reset_jobs
from lockd.workflows.handover.steps import copy, datachecks, metadata
from lockd.workflows.handover.steps.drop_superseded import RETRY_PREFIXES
from lockd.workflows.handover.workflow import place_of
from lockd.workflows.jobs import Job, Jobs, State, WrongState


def check_order(jobs: Jobs, job: Job) -> None:
    """Checks that a retry would not replace a newer handover's content with an older source. Raises WrongState."""
    if job.damage or job.memory.get(metadata.LOADED) or job.state not in (State.FAILED, State.CANCELLED):
        return
    queue = place_of(job.id, job.spec, job.memory).queue
    for other in reversed(jobs.competitors(job.number, "database", job.labels.get("database", ""))):
        has_replaced = other.state is State.SUCCEEDED or other.memory.get(metadata.LOADED)
        if other.number > job.number and has_replaced and place_of(other.id, other.spec, other.memory).queue == queue:
            if _source_of(other) == _source_of(job):
                return
            raise WrongState(
                f"the newer handover {other.id} has since replaced the target from another source, which a retry "
                "would undo. If you want the older source there, submit it again"
            )


def _source_of(job: Job) -> str:
    return Address.parse(job.spec["src_uri"]).resource


def rewind(job: Job, *, recheck: bool = False, prefixes: Sequence[str] = ()) -> Job:
    """Returns the job as it should resume; see Jobs.retry().

    Until its metadata are loaded, a handover that ends is rolled back, so it resumes at the copy. The copy step repeats
    the datachecks if the source has changed, and `recheck` repeats them in any case. Jobs in Ensembl's services are
    submitted again. `prefixes` are those of the caller who retries.

    Raises WrongState if `recheck` comes too late.
    """
    memory = {**job.memory, RETRY_PREFIXES: list(prefixes)}
    if memory.get(metadata.LOADED):
        if recheck:
            raise WrongState(
                f"the target of handover {job.id} already has the new content, so its datachecks cannot be repeated. "
                "Retry it without a recheck, or submit the database again"
            )
        return replace(job, memory=memory | reset_jobs(copy.DISPATCH))
    memory |= reset_jobs(datachecks.KEY, copy.COPY, metadata.KEY)
    done = () if recheck or not memory.get(datachecks.CHECKED) else job.done[:1]
    return replace(job, memory=memory, done=done, progress_complete=len(done))
