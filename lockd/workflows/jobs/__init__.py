"""Jobs that survive: what was submitted, how far it is, and what people were told, in a database.

A service makes a Database, Jobs over it, reports.Reports, and Workers, which do the work in threads of the process.
"""

from lockd.workflows.jobs.database import Database, DatabaseDown, WrongDatabase
from lockd.workflows.jobs.pool import Workers
from lockd.workflows.jobs.store import RETRIES, Jobs, OtherJob, Seen, UnknownJob, WrongState
from lockd.workflows.jobs.values import Job, Level, Page, Report, State, Submission

__all__ = [
    "RETRIES",
    "Database",
    "DatabaseDown",
    "Job",
    "Jobs",
    "Level",
    "OtherJob",
    "Page",
    "Report",
    "Seen",
    "State",
    "Submission",
    "UnknownJob",
    "Workers",
    "WrongDatabase",
    "WrongState",
]
