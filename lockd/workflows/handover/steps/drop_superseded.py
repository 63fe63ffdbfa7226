"""The step that drops the databases which a new one supersedes, such as that of a former assembly.

databases.metadata defines what counts as superseded. This step adds the caller's prefixes, and checks everything again
once it holds the lock.
"""

from collections.abc import Sequence

from lockd.workflows import databases
from lockd.workflows.databases import Address, metadata
from lockd.workflows.databases.sqlite.live import InUse
from lockd.workflows.handover import order
from lockd.workflows.handover.access import check_not_own, is_covered
from lockd.workflows.handover.contents import lacks_data_of
from lockd.workflows.handover.locking import lock_databases
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.replacement import contradiction
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps.metadata import remaining_work
from lockd.workflows.steps import Failed, Run


def drop_superseded(settings: Settings, run: Run) -> None:
    """Drops each database that the metadata step found, if it is still provably superseded."""
    plan = Plan.of(settings, run.spec)
    for name in remaining_work(settings, run, plan).superseded:
        old = plan.target.with_name(name)
        if not (is_covered(plan.prefixes, old) and is_covered(HandoverMemory(run).retry_prefixes, old)):
            run.report("A superseded database was kept, because it is outside of the caller's prefixes", "WARN")
            continue
        lock_databases(run, exclusive=[old])
        if not databases.exists(old):
            metadata.forget(settings.metadata_store, old)
        elif reason := _reason_to_keep(settings, run, plan, old):
            run.report(f"Kept {old}: {reason}", "WARN")
        else:
            order.check_not_overtaken(settings, run, plan.target)
            databases.restore_all(old, run.check)  # The rollback of an interrupted handover would bring it back.
            try:
                if databases.drop(old, run.check):
                    run.report(f"Dropped {old}, which {plan.target.name} supersedes")
                metadata.forget(settings.metadata_store, old)
            except InUse:  # A program may keep a SQLite file open for good, and the events must not wait for that.
                run.report(f"Kept {old}: another program is using it. Delete it once that has closed it", "WARN")
        run.unlock(old.resource)


def would_drop(settings: Settings, plan: Plan) -> Sequence[Address]:
    """Returns the databases that a handover would drop if it ran now. Raises Failed, TryAgain."""
    if not plan.has_metadata:
        return []
    names = metadata.would_supersede(settings.metadata_store, plan.target, plan.source, plan.name.release)
    found = [old for old in map(plan.target.with_name, names) if is_covered(plan.prefixes, old)]
    return [old for old in found if databases.exists(old) and not _content_problem(settings, old, plan.source)]


def _reason_to_keep(settings: Settings, run: Run, plan: Plan, old: Address) -> str:
    if old.name not in metadata.superseded(settings.metadata_store, plan.target, token=run.job_id):
        return f"this service's records do not show that {plan.target.name} supersedes it"
    if place := metadata.place_since(settings.metadata_store, old.name, run.job_id):
        return f"a later handover has copied it to {place}, which may be another address of the same server or folder"
    if not databases.exists(plan.target):
        return f"{plan.target.name}, which supersedes it, no longer exists"
    return _content_problem(settings, old, plan.target)


def _content_problem(settings: Settings, old: Address, new: Address) -> str:
    try:
        check_not_own(settings, old)
        if not metadata.is_as_recorded(settings.metadata_store, old):
            return "its species, assembly or genebuild has changed since it was handed over"
        if lacks_data_of(new, old):
            return f"it has data, and {new.name}, which supersedes it, has not been loaded"
        if found := contradiction(new, old):
            return f"the name of {new.name}, which supersedes it, contradicts its table meta, which has {found}"
    except Failed as error:
        return str(error)
    return ""
