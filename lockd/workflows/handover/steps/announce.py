"""The last step of a handover, which sends its events to the event service and reports success."""

from collections.abc import Collection, Iterator
from typing import Any
from urllib.parse import urljoin, urlsplit

from lockd.workflows.databases import announcements
from lockd.workflows.databases.announcements import Event
from lockd.workflows.handover.ensembl_services import Service, call
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps.metadata import remaining_work
from lockd.workflows.steps import Failed, Run


def send_events(settings: Settings, run: Run) -> None:
    plan = Plan.of(settings, run.spec)
    events = remaining_work(settings, run, plan).events
    HandoverMemory(run).set_skipped("events", not (settings.events and events))
    if not settings.events:
        outcome = "no events were sent, since event_uri is not set"
    elif not events:
        outcome = "there were no events to send"
    else:
        outcome = _send(settings, run, plan, events)
    if plan.has_metadata:
        announcements.finish(settings.metadata_store, run.job_id)
    run.report(f"Handover successful: {plan.target} got the new content; {outcome}")


def _send(settings: Settings, run: Run, plan: Plan, events: Collection[Event]) -> str:
    """Sends the events, and describes the outcome for the final report.

    No event runs twice: those that were sent are recorded, and the event service deduplicates by `event_id`.
    """
    service = Service("the event service", f"{settings.events}/jobs", settings.credentials, takes_token=True)
    memory, known = HandoverMemory(run), _known_types(settings, service)
    skipped = sorted({event.type for event in events if known is not None and event.type not in known})
    for event in events:
        if event.is_sent or event.type in skipped:
            continue
        body = announcements.body_of(settings.metadata_store, event)
        run.check()
        try:
            answer = call(service, "POST", service.jobs, body)
        except Failed as error:
            name = f"{event.type} of {event.genome}"
            raise Failed(f"{plan.target} got the new content, but its event {name} was not sent: {error}") from None
        announcements.mark_sent(settings.metadata_store, plan.target, event)
        memory.event_jobs = [*memory.event_jobs, *_jobs_in(answer, event, settings.events)]
    sent = [event for event in events if event.is_sent or event.type not in skipped]
    if not sent:
        memory.set_skipped("events", True)
        return f"no events were sent, since no process subscribes to {' or '.join(skipped)}"
    types = f" ({', '.join(sorted({event.type for event in sent}))})" if skipped else ""
    return f"{len(sent)} event{'s' * (len(sent) > 1)} sent{types}"


def _jobs_in(answer: Any, event: Event, service_url: str) -> Iterator[dict[str, str]]:
    """Describes the jobs that the event service has started. Only lockd's own service has a page for each."""
    parts = urlsplit(service_url)
    root = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()  # without its credentials
    jobs = answer.get("processes") if isinstance(answer, dict) else None
    for job in jobs if isinstance(jobs, list) else ():
        if isinstance(job, dict):
            url = urljoin(f"{root}/", str(job["page"])) if "page" in job else ""
            yield {"type": event.type, "genome": event.genome, "process": str(job.get("process", "")), "url": url}


def _known_types(settings: Settings, service: Service) -> Collection[str] | None:
    """Returns the event types that the event service accepts, or None if it does not list them."""
    try:
        answer = call(service, "GET", f"{settings.events}/events")
    except Failed:
        return None
    return answer if isinstance(answer, list | dict) else None
