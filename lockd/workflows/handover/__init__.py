"""The handover workflow: a database is checked, copied to its target, recorded and announced.

names, settings     what a database's name says, and what a site configures
checks, targets     what is accepted, where it goes, and why a request is rejected
access, servers     which databases may be used, under any of their names
submission          the job that results from a request
flow                the steps, each in a module: datachecks, copying, loading, superseding, announcing
retrying, dry_run   resuming a handover, and predicting one
upgrading           verifies the copies of a handover that an earlier version began
services            Ensembl's services, which may do some of the steps
"""

from lockd.workflows.handover.dry_run import Forecast, dry_run
from lockd.workflows.handover.flow import workflow
from lockd.workflows.handover.rejected import Forbidden, Rejected
from lockd.workflows.handover.retrying import rewound
from lockd.workflows.handover.settings import NAMES, Settings
from lockd.workflows.handover.submission import check, is_repeat, locks

__all__ = [
    "NAMES",
    "Forbidden",
    "Forecast",
    "Rejected",
    "Settings",
    "check",
    "dry_run",
    "is_repeat",
    "locks",
    "rewound",
    "workflow",
]
