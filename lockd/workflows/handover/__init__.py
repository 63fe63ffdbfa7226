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
from lockd.workflows.handover.errors import Forbidden, Rejected
from lockd.workflows.handover.resume import rewound
from lockd.workflows.handover.settings import NAMES, Settings
from lockd.workflows.handover.submission import check, is_repeat, locks
from lockd.workflows.handover.workflow import workflow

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
