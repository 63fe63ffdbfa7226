"""Reads the progress of a job."""

from collections.abc import Callable

from lockd.workflows.jobs import Job, Jobs, State, WorkerPool
from lockd.workflows.jobs.slots import Slot, Slots
from tests.support.eventually import eventually

Serve = Callable[..., WorkerPool]


def ended(jobs: Jobs, id: str) -> Job:
    return eventually(lambda: job if (job := jobs.get("handover", id)).state.is_final else None)  # type: ignore[return-value]  # eventually() never returns None


def is_at(jobs: Jobs, id: str, state: State) -> Job:
    return eventually(lambda: job if (job := jobs.get("handover", id)).state is state else None)  # type: ignore[return-value]  # eventually() never returns None


def messages(jobs: Jobs, id: str) -> list[str]:
    return [report.message for report in jobs.reports("handover", id)]


def take(slots: Slots, group: str = "") -> Slot:
    """Returns a slot that is known to be free."""
    slot = slots.take(group=group)
    assert slot
    return slot
