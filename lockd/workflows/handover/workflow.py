"""Defines the steps of a handover in their order, and its rollback."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from lockd.workflows.databases import Address, BadAddress
from lockd.workflows.databases.interruption import interrupting
from lockd.workflows.databases.preflight import check_copy
from lockd.workflows.databases.stalls import reporting_stalls
from lockd.workflows.handover import order, required_checks
from lockd.workflows.handover.checks import check_access
from lockd.workflows.handover.locking import lock_databases
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.spec import LOADED, Plan
from lockd.workflows.handover.steps.announce import send_events
from lockd.workflows.handover.steps.copy import DISPATCH, copy_to_target, dispatch, roll_back
from lockd.workflows.handover.steps.datachecks import CHECKED, check_data
from lockd.workflows.handover.steps.drop_superseded import drop_superseded
from lockd.workflows.handover.steps.metadata import abandon, keep_if_loaded, load_metadata, roll_back_target
from lockd.workflows.handover.steps.verify_legacy import verify_earlier_copies
from lockd.workflows.steps import Place, Run, Step, TryAgain, Workflow

KIND = "handover"


def _check(settings: Settings, run: Run) -> None:
    """Runs the datachecks, which may take hours, once the checks and the rehearsal have passed."""
    required_checks.enforce(settings, run.spec)
    plan = Plan.of(settings, run.spec)
    run.lock(shared=[plan.source.resource])
    check_access(settings, plan)
    lock_databases(run, shared=[plan.source])
    for target in plan.targets:
        with suppress(TryAgain):  # a target that is down now is checked again before its copy
            found = check_copy(
                plan.source, target, settings.copy_options, run.check, drop_unreadable=plan.drop_unreadable
            )
            found.raise_for_problems(plan.source, target)
    check_data(settings, run)


def _copy(settings: Settings, run: Run) -> None:
    plan = Plan.of(settings, run.spec)
    run.lock(exclusive=[plan.target.resource], shared=[plan.source.resource])
    check_access(settings, plan, plan.target)
    copy_to_target(settings, run)


def _dispatch(settings: Settings, run: Run) -> None:
    order.check_if_resumed(settings, run)
    plan = Plan.of(settings, run.spec)
    if plan.dispatch:
        verify_earlier_copies(settings, run, has_dispatched=False)
        run.lock(exclusive=[plan.dispatch.resource], shared=[plan.source.resource])
        check_access(settings, plan, plan.dispatch)
        dispatch(settings, run)


def _drop_superseded(settings: Settings, run: Run) -> None:
    order.check_if_resumed(settings, run)
    verify_earlier_copies(settings, run, has_dispatched=True)
    drop_superseded(settings, run)


def _send_events(settings: Settings, run: Run) -> None:
    order.check_if_resumed(settings, run)
    verify_earlier_copies(settings, run, has_dispatched=True)
    send_events(settings, run)


_STEPS: Mapping[str, Callable[[Settings, Run], None]] = {
    "datachecks": _check,
    "copy": _copy,
    "metadata": load_metadata,
    "dispatch": _dispatch,
    "superseded": _drop_superseded,
    "events": _send_events,
}
STEP_NAMES = tuple(_STEPS)


def build_workflow(settings: Settings, *, is_worker: bool = False) -> Workflow:
    """Returns the workflow for a service or, with `is_worker`, for one of its separate workers."""
    steps = tuple(Step(name, partial(_run_step, act, settings)) for name, act in _STEPS.items())
    return Workflow(
        KIND,
        steps,
        rollback=lambda run, _reason: _run_step(_roll_back, settings, run),
        place_of=partial(_place_with_obstacle, settings, is_worker),
    )


def _place_with_obstacle(
    settings: Settings, is_worker: bool, id: str, spec: Mapping[str, Any], memory: Mapping[str, Any]
) -> Place:
    place = place_of(id, spec, memory)
    if memory.get(CHECKED):
        return place
    return place._replace(obstacle=required_checks.obstacle(settings, spec, is_worker=is_worker))


def place_of(id: str, spec: Mapping[str, Any], memory: Mapping[str, Any]) -> Place:
    """Queues a handover behind the earlier ones that it would replace or supersede."""
    try:
        target = Address.parse(spec["tgt_uri"])
    except (KeyError, BadAddress):  # Its first step fails.
        return Place()
    # A handover that has loaded its metadata reports its success without another look at its target.
    return Place(queue=order.queue_of(target), name=f"{KIND}:{id}", is_under_way=bool(memory.get(LOADED)))


def _run_step(action: Callable[[Settings, Run], None], settings: Settings, run: Run) -> None:
    """Runs a step, reports its stalls, and interrupts whichever statement it is waiting for if the run is halted."""
    with interrupting(run.is_halted), reporting_stalls(run):
        action(settings, run)


def _roll_back(settings: Settings, run: Run) -> None:
    """Rolls a handover back. Its target gets its former content back, unless the metadata have already been loaded."""
    plan = Plan.of(settings, run.spec)
    keep_if_loaded(settings, run, plan)
    roll_back_target(settings, run, plan)
    abandon(settings, run, plan)
    if plan.dispatch:
        roll_back(settings, run, DISPATCH, plan.source, plan.dispatch)
    if run.recall(LOADED, False):
        run.report(f"{plan.target} keeps its new content, because its metadata are loaded", "WARN")
