"""Ensures that the handover which was submitted last wins.

Handovers that can replace or supersede each other's databases share a queue, so they normally run in order. An older
one can still come late: it may be retried, use another address, or share only a dispatch target. Each handover
therefore leaves a mark before its copy becomes final, and calls check_not_overtaken() before it changes a database.
"""

import os
from functools import partial
from typing import NamedTuple, Self

from lockd.workflows import databases
from lockd.workflows.databases import Address, fingerprinting, metadata
from lockd.workflows.databases.fingerprint import Fingerprint, digest
from lockd.workflows.databases.heartbeat import Activity, Heartbeat
from lockd.workflows.databases.identity import identity_of
from lockd.workflows.databases.sqlite.copy import outline
from lockd.workflows.handover.memory import Copy, HandoverMemory
from lockd.workflows.handover.names import BadName, DatabaseName
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.source_state import fingerprint_in, is_from_earlier_version, take_fingerprint
from lockd.workflows.handover.spec import Plan
from lockd.workflows.steps import Failed, Mark, Run

ADVICE = "If you want the older source there, submit it again"

_UNKNOWN = "-"


class Copied(NamedTuple):
    """Describes a handover's copy in its mark. Each field is a short hash."""

    source: str
    address: str
    identity: str = _UNKNOWN
    rows: str = _UNKNOWN
    """The checked rows, or a SQLite file's outline. Up to release 0.19, it was all rows of such a file too."""

    @classmethod
    def between(cls, source: Address, target: Address) -> Self:
        """Describes a copy as far as that is possible without opening a database."""
        return cls(_hash(source.resource), _hash(target.resource))

    @classmethod
    def read(cls, mark: Mark) -> Self:
        return cls(*mark.note.split())

    def as_mark(self, target: Address) -> Mark:
        return Mark(subject_of(target), " ".join(self))


def queue_of(target: Address) -> str:
    """Returns the queue of the handovers to a target and to the other assemblies of its release. It does no I/O."""
    if target.engine == "sqlite":  # The lock name of a file would be read from the file system, which can hang.
        return f"{target.location.path}/{_without_assembly(target.name)}"
    return target.location.resource + _without_assembly(target.name.lower())


def assemblies_lock(target: Address) -> str:
    """Returns the name of the lock under which databases that can supersede each other are recorded."""
    return f"job:handover:assemblies/{_hash([target.location.resource, _without_assembly(target.name)])}"


def subject_of(database: Address) -> str:
    """Returns the subject of the marks about a database, which is the same for its whole family at any address."""
    name, _ = os.path.splitext(os.path.basename(database.resource))
    return _hash(metadata.family_of(name.lower())[0])


def leave_mark(run: Run, copy: Copy, source: Address, target: Address) -> None:
    """Tells older handovers that this one has replaced a database. The caller must hold the database's lock."""
    rows = _outline(run, target) if target.engine == "sqlite" else _checked_rows(run)
    copied = Copied.between(source, target)._replace(identity=_hash(identity_of(target)), rows=rows)
    run.set_mark(copy.name, copied.as_mark(target))


def check_not_overtaken(settings: Settings, run: Run, target: Address) -> None:
    """Raises Failed if a newer handover has replaced this target, or has put another assembly in its place.

    The caller must hold the lock of the database that it is about to change. A handover may follow a newer one from the
    same source, because it copies what the source contains now.
    """
    plan = Plan.of(settings, run.spec)
    own = Copied.between(plan.source, target)
    newer = run.newer_marks(subject_of(target))
    assemblies = _other_assemblies(settings, run, plan) if newer and target == plan.target else {}
    for id, mark in newer:
        theirs = Copied.read(mark)
        if theirs.address in assemblies:
            raise Failed(f"the newer handover {id} has since handed over {assemblies[theirs.address]}. {ADVICE}")
        if theirs.address == own.address or _is_alias(settings, run, target, theirs):
            if theirs.source == own.source:
                return
            raise Failed(f"the newer handover {id} has since replaced {target} from another source. {ADVICE}")


def check_if_resumed(settings: Settings, run: Run) -> None:
    """Keeps a retried handover from announcing content that a newer one has replaced or dropped. Raises Failed."""
    if HandoverMemory(run).is_resumed:
        check_not_overtaken(settings, run, Plan.of(settings, run.spec).target)
        HandoverMemory(run).is_resumed = False


def _other_assemblies(settings: Settings, run: Run, plan: Plan) -> dict[str, str]:
    """Returns the names of the databases that supersede the target or that it would, by the hash of their address."""
    if not plan.has_metadata or plan.target.name != plan.source.name:
        return {}
    is_copied = HandoverMemory(run).is_loaded or databases.is_swapped_in(plan.target, run.job_id)
    content = plan.target if is_copied else plan.source  # The source may be gone once it has been copied.
    names = metadata.other_assemblies(settings.metadata_store, plan.target, content, plan.name.release)
    return {_hash(plan.target.with_name(name).resource): name for name in names}


def _is_alias(settings: Settings, run: Run, target: Address, theirs: Copied) -> bool:
    """Returns whether a copy to another address has given the target other rows than this handover would.

    Cloned servers share an identity, so only the rows can prove that.
    """
    if theirs.rows == _checked_rows(run) or theirs.identity != _hash(identity_of(target)):
        return False
    if not databases.exists(target):
        return False
    read = partial(take_fingerprint, settings, run, target, Activity.TARGET_CHECKSUMS)
    if target.engine == "sqlite" and theirs.rows == _outline(run, target):
        checked = _checked(run)
        return checked is None or checked != read(fingerprinting.like(checked))
    return theirs.rows == _rows(read(fingerprinting.of_rows))


def _checked(run: Run) -> Fingerprint | None:
    state = HandoverMemory(run).checked
    return None if state is None or is_from_earlier_version(state) else fingerprint_in(state)


def _checked_rows(run: Run) -> str:
    checked = _checked(run)
    return _rows(checked) if checked else _UNKNOWN


def _rows(fingerprint: Fingerprint) -> str:
    return _hash(dict(fingerprint.tables))


def _outline(run: Run, database: Address) -> str:
    return _hash(["outline", outline(database, Heartbeat(run.check))])  # It never equals a hash of all rows.


def _without_assembly(name: str) -> str:
    try:
        parts = DatabaseName.parse(name)
    except BadName:
        return name
    return name if parts.is_grch37 else f"{metadata.family_of(name)[0]}_{parts.release}"


def _hash(value: object) -> str:
    return digest(value)[:24]
