"""What follows when data has changed: each event starts the processes that its type asks for, and follows them.

service     Events: submitted, looked at, deleted; begin here
checks      what an event has to be
starting    all jobs of an event, or none
following   what becomes of each: its process under its lock, to the end, and the events that follow
portable    JSON values that protobuf and every database can hold
lookups     the files that say which processes there are, and which events start them
ehive/      processes that are jobs of an eHive pipeline
posting     events that go to another service
settings, values
"""

from lockd.workflows.event import settings
from lockd.workflows.event.service import Events
from lockd.workflows.event.settings import Settings
from lockd.workflows.event.values import EventJob, Rejected, Runs, State, shown
from lockd.workflows.event.workflow import workflow

__all__ = ["EventJob", "Events", "Rejected", "Runs", "Settings", "State", "settings", "shown", "workflow"]
