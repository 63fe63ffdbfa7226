"""The job engine, which stores jobs, their progress and their reports in a database so that they survive crashes.

A service creates a Database, a Jobs store on top of it, and a WorkerPool that runs the jobs in threads.

store, claims     how the API and the workers, respectively, change jobs
database          connects to the job database; sessions and texts make every server behave alike
backlog, slots    decide which jobs have their turn, and how many a process runs at a time
pool, worker      find jobs and take ownership of them
executor          runs the steps of one job, retries them, and rolls back after a failure
context, locks    the Run that steps receive, and the locks that it holds
erasure           removes the passwords of the jobs that cannot be retried
broker            wakes workers on other machines through RabbitMQ
"""

from lockd.workflows.jobs.backlog import Backlog
from lockd.workflows.jobs.database import Database, DatabaseDown, WrongDatabase
from lockd.workflows.jobs.pool import WorkerPool
from lockd.workflows.jobs.store import IdConflict, Jobs, UnknownJob, WrongState
from lockd.workflows.jobs.values import Job, Level, Page, Report, State, Submission

__all__ = [
    "Backlog",
    "Database",
    "DatabaseDown",
    "IdConflict",
    "Job",
    "Jobs",
    "Level",
    "Page",
    "Report",
    "State",
    "Submission",
    "UnknownJob",
    "WorkerPool",
    "WrongDatabase",
    "WrongState",
]
