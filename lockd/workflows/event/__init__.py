"""The event workflow, which starts the processes that are configured for each type of event and tracks them to the end.

service      submits events, and reads, retries and deletes their jobs; start reading here
checks       validates events
submit       creates all jobs of an event, or none
order        decides which job of a process and genome has its turn
workflow     the steps of a job: run the process under its lock, then submit the follow-up events
reading      starts a process on final content, and fails its job if a handover changes that
corrections  decides which changes of a database count
lookups      reads the files that define the processes and the events that start them
tracking     starts a job in an eHive pipeline, and follows it to its end
polling      reads the states of many such jobs together
ehive/       creates and reads jobs in the database of a pipeline
client       sends follow-up events to another service
portable     converts JSON to values that protobuf and every database can hold
"""

from lockd.workflows.event.service import Events
from lockd.workflows.event.settings import NAMES, Settings
from lockd.workflows.event.values import AlreadyRunning, EventJob, State, view_of
from lockd.workflows.event.workflow import build_workflow
from lockd.workflows.jobs.values import Rejected

__all__ = [
    "NAMES",
    "AlreadyRunning",
    "EventJob",
    "Events",
    "Rejected",
    "Settings",
    "State",
    "build_workflow",
    "view_of",
]
