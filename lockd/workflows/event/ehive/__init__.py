"""Creates and reads jobs in the database of an eHive pipeline, version 2.5 or newer, on SQLite or MySQL.

pipeline       creates, starts, resets and removes jobs
status         reads the overall status of a job and its dependencies
dependencies   finds those dependencies
perl           writes and parses a job's input
encoding       reads text in any encoding
tables         declares the eHive tables and job statuses that lockd uses
"""

from lockd.workflows.event.ehive.pipeline import InHand, add, check, forget, reset_failed, start, withdraw
from lockd.workflows.event.ehive.status import NoSuchJob, Seen, Status, look, look_at, newest

__all__ = [
    "InHand",
    "NoSuchJob",
    "Seen",
    "Status",
    "add",
    "check",
    "forget",
    "look",
    "look_at",
    "newest",
    "reset_failed",
    "start",
    "withdraw",
]
