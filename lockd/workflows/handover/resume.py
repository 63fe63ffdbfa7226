"""Decides whether and where a failed or cancelled handover resumes."""

from collections.abc import Sequence
from dataclasses import replace

from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.successors import successor_of
from lockd.workflows.handover.workflow import steps_before_copy
from lockd.workflows.jobs import Job, Jobs, State, WrongState
from lockd.workflows.memory import Values


def check_order(settings: Settings, jobs: Jobs, job: Job) -> None:
    """Refuses a retry at once if it is bound to fail order.check_not_overtaken(). Raises WrongState."""
    successor = successor_of(settings, jobs, job) if job.state in (State.FAILED, State.CANCELLED) else None
    if successor and successor.obstacle:
        raise WrongState(successor.obstacle)


def rewind(job: Job, *, recheck: bool = False, prefixes: Sequence[str] = (), request_id: str = "") -> Job:
    """Returns the job as it should resume; see Jobs.retry().

    Until its metadata are loaded, a handover that ends is rolled back, so it resumes at the copy. The copy step repeats
    the datachecks if the source has changed, and `recheck` repeats them in any case. Jobs in Ensembl's services are
    submitted again. `prefixes` are those of the caller who retries.

    Raises WrongState if `recheck` comes too late.
    """
    values = Values(job.memory)
    memory = HandoverMemory(values)
    memory.retry_prefixes = list(prefixes)
    memory.retry_request = request_id
    if memory.is_loaded:
        if recheck:
            raise WrongState(
                f"the target of handover {job.id} already has the new content, so its datachecks cannot be repeated. "
                "Retry it without a recheck, or submit the database again"
            )
        memory.dispatch.job.reset()
        memory.is_resumed = True
        return replace(job, memory=values)
    for remote in (memory.datacheck_job, memory.copy.job, memory.metadata_job):
        remote.reset()
    kept = [step for step in steps_before_copy() if step.name in job.done] if memory.checked and not recheck else []
    stages = [step for step in kept if step.is_stage]
    return replace(job, memory=values, done=tuple(step.name for step in kept), progress_complete=len(stages))
