"""Records in an event's job which handovers have overlapped its runs."""

from collections.abc import Sequence

from lockd.workflows.databases.changes import Change, since
from lockd.workflows.event.corrections import Correction
from lockd.workflows.event.memory import EventMemory
from lockd.workflows.event.values import OVERLAPPED
from lockd.workflows.steps import Run


def note_correction(run: Run, correction: Correction, changes: Sequence[Change]) -> bool:
    """Stores a correction and all handovers that have overlapped the run. Returns whether the correction is new."""
    memory = EventMemory(run)
    is_new = correction != memory.correction
    new = since(changes, memory.version["change"]) if memory.version else []
    handovers = list(dict.fromkeys([*memory.overlappers(), *(each.handover for each in new)]))
    if handovers != list(memory.overlapped_by):
        run.add_label(OVERLAPPED, "yes")
        memory.overlapped_by = handovers
    memory.correction = correction
    return is_new
