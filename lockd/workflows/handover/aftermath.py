"""Says what a handover that was cancelled or deleted has done to its target.

It never says what the target contains now, because that may have been replaced or dropped since.
"""

from contextlib import suppress

from lockd.workflows.databases import announcements
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.jobs import Job, State
from lockd.workflows.steps import Failed, TryAgain


def after_deletion(settings: Settings, job: Job) -> str:
    """Describes the effect of deleting a handover, given its state at that moment. Its reports go with it."""
    if job.damage:
        return ""
    plan = Plan.of(settings, job.spec)
    target = plan.target
    if job.state is State.SUCCEEDED:
        return f"It had succeeded, and its copy to {target} is not rolled back."
    if HandoverMemory.of(job.memory).is_loaded:
        return kept(settings, job.id, plan, "Hand the database over again")
    if job.ended:
        return "It had already ended, so no database is changed."
    if job.step == "metadata":
        return f"It is being stopped. {target} gets its former content back, unless its metadata are loaded by then."
    return f"It is being stopped, and leaves {target} as it was."


def kept(settings: Settings, job_id: str, plan: Plan, remedy: str) -> str:
    """Says that the copy is not rolled back, and whether it was announced. `remedy` sends the events."""
    sentence = f"The copy to {plan.target} is not rolled back, because its metadata were loaded."
    if not (settings.events and plan.has_metadata):
        return sentence
    state = "Its events may not have been sent"
    with suppress(Failed, TryAgain):
        events = announcements.events_of(settings.metadata_store, job_id)
        sent = sum(event.is_sent for event in events)
        if sent == len(events):
            return sentence
        # An event whose response was lost has arrived nevertheless.
        state = f"Only {sent} of its {len(events)} events" if sent else "No event"
        state += f" {'are' if sent > 1 else 'is'} known to have been sent"
    return f"{sentence} {state}. {remedy} to send what is missing."
