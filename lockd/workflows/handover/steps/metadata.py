"""The third step of a handover, which loads the metadata of the copied database.

This is the commit point. Once the metadata are loaded, the target keeps its new content; a failure before that restores
the former content.
"""

import json
import unicodedata
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from lockd.workflows import databases
from lockd.workflows.databases import announcements, metadata
from lockd.workflows.databases.announcements import Announcement
from lockd.workflows.handover import order
from lockd.workflows.handover.ensembl_services import (
    IN_PROGRESS,
    Service,
    call,
    clean_message,
    part_of,
    run_remote_job,
    shared_text,
    shared_uri,
)
from lockd.workflows.handover.locking import lock_databases, lock_for_copy
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.names import BadName, DatabaseName
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps import copy
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Failed, Run, TryAgain


def load_metadata(settings: Settings, run: Run) -> str | None:
    """Loads the metadata and drops the target's former content.

    After a crash before that drop has been recorded, the step starts over.
    """
    plan = Plan.of(settings, run.spec)
    memory = HandoverMemory(run)
    if not memory.is_loaded:
        run.lock(exclusive=[plan.target.resource], shared=[plan.source.resource] if plan.dispatch else [])
        lock_databases(run, exclusive=[plan.target])  # The source need not be reachable for this step.
        if not databases.is_swapped_in(plan.target, run.job_id):
            _start_over(settings, run, plan, f"The lock on {plan.target} was lost in the meantime")
        elif not memory.copy.is_verified and not memory.metadata_job.was_requested:
            # A job in the metadata service cannot be stopped. If there is one, verify_legacy checks the copy later.
            roll_back_target(settings, run, plan)
            _start_over(settings, run, plan, f"An earlier version of lockd did not verify its copy to {plan.target}")
        _lock_assemblies(run, plan)
        order.check_not_overtaken(settings, run, plan.target)
        _load_and_keep(settings, run, plan)
    run.unlock(order.assemblies_lock(plan.target), plan.target.resource)
    return "Metadata load complete" if plan.has_metadata else None


def _lock_assemblies(run: Run, plan: Plan) -> None:
    """Keeps the handover of another assembly from being recorded between this one's check and its own record."""
    lock = order.assemblies_lock(plan.target)
    run.lock(exclusive=[lock])
    if not databases.is_swapped_in(plan.target, run.job_id):  # A run that waits gives up its locks on identities.
        run.unlock(lock)
        raise TryAgain(f"another handover has used {plan.target} in the meantime")


def roll_back_target(settings: Settings, run: Run, plan: Plan) -> bool:
    """Gives the target its former content back, and withdraws the record of the content that is gone.

    Returns whether the target had been replaced.
    """
    withdraw = partial(metadata.withdraw, settings.metadata_store, run.job_id)
    return copy.roll_back(settings, run, HandoverMemory(run).copy, plan.source, plan.target, withdraw)


def announcement_of(job_id: str, plan: Plan, memory: HandoverMemory) -> Announcement:
    """Returns a handover's announcement as its job remembers it. Earlier releases stored it nowhere else."""
    events = announcements.numbered(memory.events or (), job_id, plan.target)
    sent = set(memory.sent_event_ids)
    events = [replace(event, is_sent=event.event_id in sent) for event in events]
    return Announcement(memory.copy.content or "", events, memory.superseded)


def remaining_work(settings: Settings, run: Run, plan: Plan) -> Announcement:
    """Returns the events to send and the databases to drop, including those that earlier attempts have left."""
    own = announcement_of(run.job_id, plan, HandoverMemory(run))
    if not plan.has_metadata:
        return own
    return announcements.take_over(settings.metadata_store, run.job_id, own, plan.source, plan.target)


def abandon(settings: Settings, run: Run, plan: Plan) -> None:
    """Leaves the remaining work of a handover that has loaded its metadata to whoever tries again."""
    memory = HandoverMemory(run)
    if plan.has_metadata and memory.events is not None:
        announcements.abandon(settings.metadata_store, run.job_id, announcement_of(run.job_id, plan, memory))


def _start_over(settings: Settings, run: Run, plan: Plan, reason: str) -> None:
    """Repeats the copy, which first repeats the datachecks if the source has changed since they passed."""
    run.report(f"{reason}: repeating the copy", "WARN")
    run.unlock(plan.target.resource)
    HandoverMemory(run).metadata_job.reset()
    HandoverMemory(run).copy.job.reset()
    lock_for_copy(settings, run, plan, plan.target)
    outcome = copy.copy_to_target(settings, run)
    run.report(outcome)


def keep_if_loaded(settings: Settings, run: Run, plan: Plan) -> None:
    """Before a rollback, waits for a job in the metadata service, and keeps the target if that job has loaded it.

    The service cannot be stopped, and its metadata would otherwise describe content that is gone.
    """
    memory = HandoverMemory(run)
    remote = memory.metadata_job
    if not settings.metadata or not (remote.receipt or remote.was_requested) or memory.is_loaded:
        return
    lock_databases(run, exclusive=[plan.target])
    if not databases.is_swapped_in(plan.target, run.job_id):
        return
    with suppress(Failed):  # then the target is rolled back
        if not remote.receipt:
            _load_with_service(settings, run, plan, may_submit=False)
        _load_and_keep(settings, run, plan)


def _load_and_keep(settings: Settings, run: Run, plan: Plan) -> None:
    memory = HandoverMemory(run)
    order.leave_mark(run, memory.copy, plan.source, plan.target)
    loaded = _load(settings, run, plan)
    memory.set_remaining_work(loaded.events, loaded.supersedes)
    if settings.metadata and plan.has_metadata:
        announcements.record(settings.metadata_store, run.job_id, announcement_of(run.job_id, plan, memory))
    copy.make_final(run, memory.copy, plan.target)
    memory.is_loaded = True


def _load(settings: Settings, run: Run, plan: Plan) -> metadata.Loaded:
    """Loads the metadata, and returns the events to send and the names of the databases to drop.

    The handover is recorded here even if Ensembl's service keeps the metadata, since only recorded databases are ever
    dropped.
    """
    if not plan.has_metadata:
        metadata.forget(settings.metadata_store, plan.target)  # what was recorded under this name has been replaced
        return metadata.Loaded([], [])
    loaded = metadata.load(
        settings.metadata_store,
        plan.target,
        token=run.job_id,
        release=plan.name.release,
        contact=run.spec["contact"],
        comment=mask_passwords(run.spec["comment"]),
        source=plan.source,
        content=None if settings.metadata else HandoverMemory(run).copy.content or "",
    )
    return _load_with_service(settings, run, plan) if settings.metadata else loaded


def _load_with_service(settings: Settings, run: Run, plan: Plan, *, may_submit: bool = True) -> metadata.Loaded:
    service = Service("the metadata service", f"{settings.metadata}/jobs", settings.credentials)
    tag = f"(handover {run.job_id})"  # identifies the job in the service's list
    decomposed = unicodedata.normalize("NFKD", " ".join(mask_passwords(run.spec["comment"]).split()))
    unaccented = "".join(each for each in decomposed if not unicodedata.combining(each))
    request = {
        "database_uri": shared_uri(plan.target, settings.read_only_user),
        "e_release": None,
        "eg_release": None,
        "release_date": None,
        "current_release": None,
        "email": shared_text(run.spec["contact"]),
        "comment": f"{shared_text(unaccented)} {tag}",
        "source": "Handover",
    }

    def matches(job: Mapping[str, Any]) -> bool:
        return str(part_of(job, "input").get("comment")).endswith(tag)

    remote = HandoverMemory(run).metadata_job
    job = run_remote_job(run, remote, service, request, matches, _has_ended, settings, may_submit=may_submit)
    if job.get("status") != "complete":
        url = f"{service.jobs}/{remote.id}?format=failures"
        reason = _failure_reason(service, url)
        raise Failed(f"metadata of {plan.target} could not be loaded: {reason}; see {mask_passwords(url)}")
    # The metadata are loaded now, so a malformed event must not fail the step and roll the target back.
    listed = part_of(job, "output").get("events") or []
    events = [each for each in (listed if isinstance(listed, list) else ()) if _is_event(each)]
    if events != listed:
        shown = clean_message(json.dumps(listed))
        run.report(f"The metadata service listed events without a type or genome: {shown}", "WARN")
    return metadata.Loaded(events, _superseded(events, plan))


def _is_event(value: Any) -> bool:
    return isinstance(value, dict) and all(isinstance(value.get(name), str) for name in ("type", "genome"))


def _has_ended(job: Mapping[str, Any]) -> bool:
    return job.get("status") not in IN_PROGRESS


def _failure_reason(service: Service, url: str) -> str:
    try:
        answer = call(service, "GET", url)
    except Failed, TryAgain:
        answer = None
    return clean_message(str(answer.get("msg"))) if isinstance(answer, dict) else "the service gave no reason"


def _superseded(events: Sequence[Mapping[str, Any]], plan: Plan) -> list[str]:
    """Returns the earlier databases of this species that the metadata service lists in the details of its events.

    A list that includes the new database is ignored, because then only the content has changed.
    """
    found: dict[str, None] = {}
    for event in events:
        listed = _details(event).get("current_database_list")
        names = [name for name in listed if isinstance(name, str)] if isinstance(listed, list) else []
        found |= dict.fromkeys(names if plan.target.name not in names else ())
    return [name for name in found if _is_of(plan.name.species, name)]


def _details(event: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns an event's `details`, which the metadata service usually encodes as a JSON string."""
    details = event.get("details") or {}
    try:
        details = json.loads(details) if isinstance(details, str) else details
    except ValueError:
        return {}
    return details if isinstance(details, dict) else {}


def _is_of(species: str, name: str) -> bool:
    """Returns whether a database name belongs to this species. Other species' databases must never be dropped."""
    try:
        return species != "" and DatabaseName.parse(name).species == species
    except BadName:
        return False
