"""Creates and reads jobs in the database of an eHive pipeline, version 2.5 or newer, on SQLite or MySQL.

pipeline       creates, starts, resets and removes jobs
status         reads the overall status of a job and its dependencies
dependencies   finds those dependencies
remaining      describes those that have yet to end
rules          reads which analyses wait for which
origin         recognises the job that was created for an event
connections    opens connections, and isolates a pipeline that does not answer
perl           writes and parses a job's input
encoding       reads text in any encoding
tables         declares the eHive tables and job statuses that lockd uses
"""

from lockd.workflows.event.ehive.origin import REPEATS, Origin
from lockd.workflows.event.ehive.pipeline import (
    JobInProgress,
    add,
    can_queue,
    cancel,
    check,
    discard,
    remove,
    reset_failed,
    restore,
    start,
    withdraw,
)
from lockd.workflows.event.ehive.status import JobState, NoSuchJob, Status, newest, own_state, read_state, read_states

__all__ = [
    "REPEATS",
    "JobInProgress",
    "JobState",
    "NoSuchJob",
    "Origin",
    "Status",
    "add",
    "can_queue",
    "cancel",
    "check",
    "discard",
    "newest",
    "own_state",
    "read_state",
    "read_states",
    "remove",
    "reset_failed",
    "restore",
    "start",
    "withdraw",
]
