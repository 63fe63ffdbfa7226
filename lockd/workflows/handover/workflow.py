"""Defines the steps of a handover in their order, and its rollback."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from lockd.workflows.databases import Address, BadAddress, fingerprinting
from lockd.workflows.databases.connections import waiting_briefly
from lockd.workflows.databases.heartbeat import Activity
from lockd.workflows.databases.interruption import interrupting
from lockd.workflows.databases.preflight import Preflight, check_copy
from lockd.workflows.databases.stalls import reporting_stalls
from lockd.workflows.handover import aftermath, order, required_checks
from lockd.workflows.handover.checks import check_access, check_division, check_replacement
from lockd.workflows.handover.locking import lock_databases, lock_for_copy
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.replacement import check_same_database
from lockd.workflows.handover.required_checks import OwnChecks
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import Plan, has_species_to_dispatch
from lockd.workflows.handover.steps.announce import send_events
from lockd.workflows.handover.steps.copy import copy_to_target, dispatch, roll_back
from lockd.workflows.handover.steps.datachecks import check_data
from lockd.workflows.handover.steps.drop_superseded import drop_superseded
from lockd.workflows.handover.steps.metadata import abandon, keep_if_loaded, load_metadata, roll_back_target
from lockd.workflows.handover.steps.verify_legacy import verify_earlier_copies
from lockd.workflows.jobs.rows import CANCEL_REQUESTED
from lockd.workflows.steps import Place, Run, Step, TryAgain, Workflow

KIND = "handover"


def _check(settings: Settings, run: Run) -> str:
    """Runs the datachecks, which may take hours, once the checks and the rehearsal have passed."""
    if not HandoverMemory(run).checked:  # Otherwise its place shows no obstacle, and this process would take it again.
        required_checks.enforce(settings, OwnChecks.read(settings), run)
    plan = Plan.of(settings, run.spec)
    run.lock(shared=[plan.source.resource])
    check_access(settings, plan)
    lock_databases(run, shared=[plan.source])
    run.status(Activity.PREFLIGHT.value)
    check_division(plan)
    has_datachecks = bool(settings.datachecks or OwnChecks.read(settings).applying_to(plan.name))
    for target in plan.targets:
        found = Preflight()
        # The copy to the first target begins by creating the schema. A second target's would fail too late.
        rehearse = has_datachecks or target != plan.target
        with suppress(TryAgain):  # a target that is down now is checked again before its copy
            with waiting_briefly():
                check_access(settings, plan, target)
                check_same_database(settings, plan.source, target)
                check_replacement(plan.source, target)
            found = check_copy(
                plan.source,
                target,
                settings.copy_options,
                run.check,
                rehearse=rehearse,
                drop_unreadable=plan.drop_unreadable,
            )
            found.raise_for_problems(plan.source, target)
    return check_data(settings, run, fingerprinting.after(found))


def _copy(settings: Settings, run: Run) -> str:
    plan = Plan.of(settings, run.spec)
    lock_for_copy(settings, run, plan, plan.target)
    return copy_to_target(settings, run)


def _dispatch(settings: Settings, run: Run) -> str | None:
    plan = Plan.of(settings, run.spec)
    name = plan.name
    if name.is_collection and name.type in settings.dispatch and not has_species_to_dispatch(settings, run.spec, name):
        return f"Not dispatched: dispatch_species lacks {name.species}, and no species.production_name in it matched"
    if not plan.dispatch:
        return None
    lock_for_copy(settings, run, plan, plan.dispatch)
    return dispatch(settings, run)


class HandoverStep(NamedTuple):
    """Describes one step. Its action may return a report, which is sent once the progress has been stored."""

    name: str
    action: Callable[[Settings, Run], str | None]
    is_stage: Callable[[Plan], bool] | None = None
    """Says whether the step counts towards a handover's progress. By default, it does not."""


_STEPS = (
    HandoverStep("datachecks", _check, is_stage=lambda _plan: True),
    HandoverStep("copy", _copy, is_stage=lambda _plan: True),
    HandoverStep("metadata", load_metadata, is_stage=lambda plan: plan.has_metadata),
    HandoverStep("dispatch", _dispatch, is_stage=lambda plan: plan.dispatch is not None),
    HandoverStep("superseded", drop_superseded),
    HandoverStep("events", send_events),
)
STEP_NAMES = tuple(step.name for step in _STEPS)


def stages_of(plan: Plan) -> list[HandoverStep]:
    """Returns the steps that count towards a handover's progress."""
    return [step for step in _STEPS if step.is_stage and step.is_stage(plan)]


def steps_before_copy() -> tuple[HandoverStep, ...]:
    """Returns the steps that a rollback does not undo."""
    return _STEPS[: STEP_NAMES.index("copy")]


def _steps_after(name: str) -> tuple[HandoverStep, ...]:
    return _STEPS[STEP_NAMES.index(name) + 1 :]


def build_workflow(settings: Settings, record_checks: Callable[[OwnChecks], None] | None = None) -> Workflow:
    """Returns the workflow. A service passes CheckRecorder.record() as `record_checks`, and a worker does not."""
    own = OwnChecks.read(settings)

    def reload() -> OwnChecks:
        nonlocal own
        own = OwnChecks.read(settings)
        if record_checks:
            record_checks(own)
        return own

    def place_with_obstacle(id: str, spec: Mapping[str, Any], memory: Mapping[str, Any]) -> Place:
        place = place_of(id, spec, memory)
        if HandoverMemory.of(memory).checked:
            return place
        obstacle = required_checks.obstacle(settings, own, spec)
        return place._replace(obstacle=obstacle, can_wait=required_checks.can_wait(settings, own))

    return Workflow(
        KIND,
        tuple(Step(step.name, partial(_run_step, step, settings)) for step in _STEPS),
        rollback=partial(_roll_back, settings),
        place_of=place_with_obstacle,
        reload=reload,
    )


def place_of(id: str, spec: Mapping[str, Any], memory: Mapping[str, Any]) -> Place:
    """Queues a handover behind the earlier ones that it would replace or supersede."""
    try:
        target = Address.parse(spec["tgt_uri"])
    except KeyError, BadAddress:  # Its first step fails.
        return Place()
    # A handover that has loaded its metadata reports its success without another look at its target.
    return Place(queue=order.queue_of(target), name=f"{KIND}:{id}", is_under_way=HandoverMemory.of(memory).is_loaded)


def _run_step(step: HandoverStep, settings: Settings, run: Run) -> None:
    """Runs a step, reports its stalls, and interrupts whichever statement it is waiting for if the run is halted."""
    with interrupting(run.is_halted), reporting_stalls(run):
        if step in _steps_after("metadata"):  # These publish the copy, so it must be verified and still be the newest.
            order.check_if_resumed(settings, run)
            verify_earlier_copies(settings, run, has_dispatched=step in _steps_after("dispatch"))
        report = step.action(settings, run)
    stages = stages_of(Plan.of(settings, run.spec))
    if step in stages:
        run.progress(stages.index(step) + 1, len(stages))
    elif step.is_stage:
        HandoverMemory(run).set_skipped(step.name, True)
    if report:
        run.report(report)


def _roll_back(settings: Settings, run: Run, reason: str) -> str:
    """Rolls a handover back. Its target gets its former content back, unless the metadata have already been loaded.

    The final report of a cancellation says which it was. That of a failure is left to the failure's reason.
    """
    plan, memory = Plan.of(settings, run.spec), HandoverMemory(run)
    with interrupting(run.is_halted), reporting_stalls(run):
        keep_if_loaded(settings, run, plan)
        was_restored = roll_back_target(settings, run, plan)
        abandon(settings, run, plan)
        if plan.dispatch:
            roll_back(settings, run, memory.dispatch, plan.source, plan.dispatch)
    if memory.is_loaded:
        outcome = aftermath.kept(settings, run.job_id, plan, "Retry the handover")
    elif memory.events is not None and not was_restored:  # It was stopped while it dropped the former content.
        outcome = f"{plan.target} may have the new content, because its metadata were loaded. Retry the handover."
    else:
        return f"It has left {plan.target} as it was." if reason == CANCEL_REQUESTED else ""
    if reason == CANCEL_REQUESTED:
        return outcome
    run.report(outcome, "WARN")
    return ""
