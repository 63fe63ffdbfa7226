"""Jobs in the database of an eHive pipeline, version 2.5 or newer, on SQLite or MySQL.

pipeline       creates, starts, resets and removes jobs
looking        reads the state of a job
dependencies   finds the jobs on which that state depends
tree           derives the state from theirs; pure
perl           writes and reads a job's input
encoding       reads text in any encoding
tables         the tables of eHive that are used
"""

from lockd.workflows.event.ehive.pipeline import InHand, add, check, forget, reset_failed, start, withdraw
from lockd.workflows.event.ehive.status import NoSuchJob, Seen, look, look_at, newest
from lockd.workflows.event.ehive.tree import Status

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
