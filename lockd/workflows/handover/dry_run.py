"""Runs the checks of a handover and predicts its effects, without taking locks or leaving anything behind."""

import threading
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any

from lockd.workflows import databases
from lockd.workflows.databases import Address
from lockd.workflows.databases.interruption import interrupting
from lockd.workflows.databases.preflight import check_copy
from lockd.workflows.handover.checks import check_access, check_division, check_replacement, check_source
from lockd.workflows.handover.replacement import check_same_database
from lockd.workflows.handover.required_checks import OwnChecks
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps import datachecks
from lockd.workflows.handover.steps.drop_superseded import would_drop
from lockd.workflows.memory import Values
from lockd.workflows.steps import Failed, Mark, Run, Stopped, TryAgain
from lockd.workflows.subprocesses import KEEPALIVE_TIMEOUT_S


@dataclass(frozen=True, slots=True, kw_only=True)
class Forecast:
    """Describes what a handover would do if it ran now. It would fail unless `problems` is empty."""

    source: Address
    target: Address
    creates: Sequence[Address]
    replaces: Sequence[Address]
    drops: Sequence[Address]
    problems: Sequence[str]
    notes: Sequence[str]


def dry_run(settings: Settings, spec: Mapping[str, Any], abort: threading.Event) -> Forecast:
    """Checks a submission that has passed handover.check(). Setting `abort` ends the run with Stopped.

    Raises Failed or TryAgain if a target or the metadata cannot be read.
    """
    with interrupting(abort.is_set):
        return _forecast(settings, _TransientRun(spec, abort))


def _forecast(settings: Settings, run: Run) -> Forecast:
    plan = Plan.of(settings, run.spec)
    problems: list[str] = []
    notes: list[str] = []
    try:  # The submission has skipped these if a database was locked.
        check_source(settings, plan.source, plan.name)
        check_division(plan)
    except (Failed, TryAgain) as error:
        problems.append(str(error))
    for target in plan.targets:
        try:
            check_access(settings, plan, target)
            check_same_database(settings, plan.source, target)
            check_replacement(plan.source, target)
            found = check_copy(
                plan.source, target, settings.copy_options, run.check, drop_unreadable=plan.drop_unreadable
            )
        except (Failed, TryAgain) as error:
            problems.append(str(error))
        else:
            problems += [f"cannot copy to {target}: {problem}" for problem in found.problems]
            notes += [*found.warnings, *found.advice]
            if found.is_rehearsed:
                notes.append(f"The schema was rehearsed in a temporary database on {target.location}, now dropped")
            elif target.engine == "mysql":
                notes.append(f"The schema can be rehearsed on {target.location} only once the problems are solved")
    try:
        notes.append(datachecks.run_checks(settings, run, plan, OwnChecks.read(settings)))
    except (Failed, TryAgain) as error:
        problems.append(str(error))
    drops = would_drop(settings, plan)
    if drops and settings.metadata:
        notes.append("A database is dropped only if the metadata service also reports it as superseded")
    existing = [target for target in plan.targets if databases.exists(target)]
    return Forecast(
        source=plan.source,
        target=plan.target,
        creates=[target for target in plan.targets if target not in existing],
        replaces=existing,
        drops=drops,
        problems=problems,
        notes=notes,
    )


class _TransientRun:
    """A steps.Run that has no job behind it: it remembers in memory, takes no locks and discards reports."""

    def __init__(self, spec: Mapping[str, Any], abort: threading.Event) -> None:
        self.job_id = f"dry-run-{uuid.uuid4()}"
        self.spec = spec
        self._abort = abort
        memory = Values()
        self.recall, self.remember = memory.recall, memory.remember

    lockd = None

    def _ignore(self, *_args: object, **_kwargs: object) -> None: ...

    show_output = report = status = notify = progress = add_label = set_mark = _ignore
    lock = take_slots = unlock = wait_until = _ignore

    def stored_spec(self) -> Mapping[str, Any]:
        return self.spec

    def newer_marks(self, subject: str) -> Sequence[tuple[str, Mark]]:
        return ()

    def recording(self, name: str, key: str, keep: float) -> AbstractContextManager[Callable[[], None]]:
        return nullcontext(self._ignore)

    def lease_remaining(self) -> float:
        return KEEPALIVE_TIMEOUT_S  # A dry run holds no locks that could expire.

    def is_halted(self) -> bool:
        return self._abort.is_set()

    def check(self) -> None:
        self.pause(0)

    def pause(self, seconds: float) -> None:
        if self._abort.wait(seconds):
            raise Stopped("the caller of the dry run has gone")
