"""Finds the newer handover that has taken the place of one that has ended."""

from contextlib import suppress
from typing import NamedTuple

from lockd.workflows.databases import Address, metadata
from lockd.workflows.databases.connections import waiting_briefly
from lockd.workflows.handover import order
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.jobs import Job, Jobs, UnknownJob, marks
from lockd.workflows.steps import Failed, TryAgain


class Successor(NamedTuple):
    """A newer handover, which has replaced the target or has handed over another assembly in its place."""

    id: str
    assembly: str = ""
    """The name of the database that supersedes the target, or "" if the target itself was replaced."""
    has_same_source: bool = False

    @property
    def obstacle(self) -> str:
        """Why a retry of the older handover is bound to fail order.check_not_overtaken(), or "" if it is not."""
        if self.has_same_source:
            return ""
        what = f"handed over {self.assembly}" if self.assembly else "replaced the target from another source"
        return f"the newer handover {self.id} has since {what}. {order.ADVICE}"


def successor_of(settings: Settings, jobs: Jobs, job: Job) -> Successor | None:
    """Returns the newest successor of a handover, if one is known. This may read the metadata database."""
    if job.damage or job.ended is None:
        return None
    plan = Plan.of(settings, job.spec)
    own = order.Copied.between(plan.source, plan.target)
    with jobs.database.reading() as connection:
        newer = marks.newer_than(connection, job, order.subject_of(plan.target))
    for id, mark in newer:
        theirs = order.Copied.read(mark)
        if theirs.address == own.address:
            return Successor(id, has_same_source=theirs.source == own.source)
        if _may_share_queue(jobs, job, id, plan.target):
            for name in _other_assemblies(settings, plan):
                if theirs.address == order.Copied.between(plan.source, plan.target.with_name(name)).address:
                    return Successor(id, assembly=name)
    return None


def _may_share_queue(jobs: Jobs, job: Job, id: str, target: Address) -> bool:
    """Returns False for a handover of another release or to another place, which is told without any connection."""
    try:
        other = jobs.get(job.kind, id)
    except UnknownJob:
        return True
    return bool(other.damage) or order.queue_of(Address.parse(other.spec["tgt_uri"])) == order.queue_of(target)


def _other_assemblies(settings: Settings, plan: Plan) -> list[str]:
    """Returns the names of the databases that can supersede the target, or none if that is not known now.

    It opens neither the source nor the target, whose server may hang. So only a worker can judge a collection.
    """
    if plan.has_metadata and plan.target.name == plan.source.name and not plan.name.is_collection:
        with suppress(Failed, TryAgain), waiting_briefly():
            return metadata.other_assemblies(settings.metadata_store, plan.target, None, plan.name.release)
    return []
