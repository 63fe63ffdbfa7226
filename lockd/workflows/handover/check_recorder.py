"""Records the service's present datachecks in the handovers that have not ended. See required_checks.py."""

from collections import deque
from itertools import batched

import structlog
from sqlalchemy import ColumnElement, Connection, Text, cast, select, update

from lockd.workflows.databases.fingerprint import listed
from lockd.workflows.handover.required_checks import FIELD, OwnChecks, replaced_checks
from lockd.workflows.handover.workflow import KIND
from lockd.workflows.jobs import Jobs, marks, tables
from lockd.workflows.jobs.context import storable
from lockd.workflows.jobs.rows import HAS_ENDED, decoded
from lockd.workflows.jobs.store import add_report
from lockd.workflows.jobs.values import Level

BATCH = 100  # jobs per transaction

_jobs = tables.jobs
_SPEC = cast(_jobs.c.spec, Text)
_HAS_RECORD = _SPEC.contains(f'"{FIELD}":', autoescape=True)

log = structlog.get_logger("lockd.workflows")


class CheckRecorder:
    """Updates the handovers when the service starts, and whenever its datachecks change.

    At other times, it leaves the handovers of other services alone, so two services never take turns rewriting one.
    """

    def __init__(self, jobs: Jobs) -> None:
        self.problem = ""
        """The reason why the file of datachecks could not be read last time, or an empty string if it could."""
        self._database = jobs.database
        self._recorded: OwnChecks | None = None
        self._submitted: deque[int] = deque()  # The file may have changed during the submission of these jobs.
        jobs.on_submit(lambda job: self._submitted.append(job.number))

    def record(self, own: OwnChecks) -> None:
        """Requires these datachecks, unless their file cannot be read. Raises DatabaseDown."""
        self.problem = storable(own.error)
        if own.error:
            return
        if own != self._recorded:
            self._recorded = None  # An error may leave only some of the handovers updated.
            self._update(own, ~HAS_ENDED | ~_HAS_RECORD)
            self._recorded = own
        while self._submitted:
            self._update(own, _jobs.c.number == self._submitted[0])
            self._submitted.popleft()

    def _update(self, own: OwnChecks, condition: ColumnElement[bool]) -> None:
        may_run = (_jobs.c.kind == KIND) & _jobs.c.state.in_(marks.MAY_RUN)
        with self._database.reading() as connection:
            rows = connection.execute(select(_jobs.c.number, _SPEC).where(may_run, condition))
            numbers = sorted(number for number, text in rows if _updated_spec(own, text))
        for batch in batched(numbers, BATCH, strict=False):
            with self._database.writing() as connection:
                for number in batch:
                    _update_job(connection, number, own)
        if numbers:
            log.info("handovers now require this service's datachecks", handovers=len(numbers), datachecks=own.origin)


def _update_job(connection: Connection, number: int, own: OwnChecks) -> None:
    is_job = _jobs.c.number == number
    stored = connection.scalar(select(_SPEC).where(is_job).with_for_update())
    spec = _updated_spec(own, stored)
    if spec is None:
        return
    # After a lost connection, the job's worker would take an increase of 1 for its own write.
    connection.execute(update(_jobs).where(is_job).values(spec=spec, revision=_jobs.c.revision + 2))
    if names := replaced_checks(decoded(stored, dict) or {}, spec):
        message = f"Datachecks changed or removed by the service that uses {own.origin}: {listed(names)}"
        add_report(connection, number, Level.WARN, message)


def _updated_spec(own: OwnChecks, stored: str | None) -> dict[str, object] | None:
    """Returns a stored spec with these datachecks, or None if it needs no change, is damaged or is gone."""
    spec = decoded(stored, dict) or {}
    updated = own.applied_to(spec)
    return updated if updated != spec else None
