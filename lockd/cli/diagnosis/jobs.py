"""Finds the scheduled jobs that `lockd doctor` mentions, which are those that have failed or are overdue."""

from typing import TYPE_CHECKING

from lockd.cli.filters import visible_prefixes
from lockd.cli.output.hints import see
from lockd.cli.output.runs import owner_of_job, state_of_job
from lockd.diagnosis.health import StatusResult
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import LockdClient, PeriodicJob

LISTED_MAX = 5


def failed_or_overdue_jobs(client: LockdClient, answers: tuple[StatusResult, ...]) -> list[PeriodicJob]:
    """Returns the failed and overdue jobs that the caller may see, or none if the cluster cannot say."""
    from lockd_client import LockdError

    if not any(answer.status and answer.status.role == "leader" for answer in answers):
        return []
    try:
        jobs = [job for prefix in visible_prefixes(client, "") for job in client.periodic_jobs(prefix)]
    except LockdError:
        return []
    return [job for job in jobs if job.failed or job.overdue]


def describe_jobs(jobs: list[PeriodicJob]) -> str:
    listed = ", ".join(map(_describe_job, jobs[:LISTED_MAX]))
    more = f" and {len(jobs) - LISTED_MAX} more" if len(jobs) > LISTED_MAX else ""
    return f"Scheduled jobs need attention: {listed}{more}; {see('runs jobs')}."


def _describe_job(job: PeriodicJob) -> str:
    owner = owner_of_job(job) if job.failed else ""
    return f"{escaped(job.name)} ({state_of_job(job)}{owner and f'; last failure by {owner}'})"
