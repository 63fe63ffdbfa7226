"""The handover workflow, which checks a database, copies it to its target, records its metadata and announces it.

workflow            lists the steps, which are in steps/; start reading here
memory              declares what the steps remember
submission          turns a request into a job
checks, targets     validate the source and the target of a request
replacement         keeps a handover from replacing another database than an earlier copy
access, servers     decide which databases may be used, under any of their names
spec, names         interpret a stored request and the name of an Ensembl database
order               keeps an older handover from undoing a newer one
successors          finds the newer handover that has taken an older one's place
required_checks     keeps a process with other settings from skipping a handover's datachecks
check_recorder      tells the workers which datachecks the service has now
resume, dry_run     resume a failed handover, and predict what a new one would do
upgrade             adds what earlier releases did not record about their handovers
ensembl_services    calls Ensembl's services, which may perform some of the steps
"""

from lockd.workflows.handover.check_recorder import CheckRecorder
from lockd.workflows.handover.dry_run import Forecast, dry_run
from lockd.workflows.handover.errors import Forbidden
from lockd.workflows.handover.resume import check_order, rewind
from lockd.workflows.handover.settings import NAMES, Settings
from lockd.workflows.handover.submission import check, earlier_attempt, is_repeat, locks
from lockd.workflows.handover.upgrade import record_order, record_unsent_events
from lockd.workflows.handover.workflow import build_workflow
from lockd.workflows.jobs.values import Rejected

__all__ = [
    "NAMES",
    "CheckRecorder",
    "Forbidden",
    "Forecast",
    "Rejected",
    "Settings",
    "build_workflow",
    "check",
    "check_order",
    "dry_run",
    "earlier_attempt",
    "is_repeat",
    "locks",
    "record_order",
    "record_unsent_events",
    "rewind",
]
