"""A handover from its submission to its end."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from lockd.workflows.databases import metadata
from lockd.workflows.databases.preflight import check_copy
from lockd.workflows.handover.announcing import send_events
from lockd.workflows.handover.checks import check_access
from lockd.workflows.handover.copying import COPY, DISPATCH, copy_to_target, dispatch, give_back
from lockd.workflows.handover.datachecks import check_data
from lockd.workflows.handover.loading import LOADED, keep_if_loaded, load_metadata
from lockd.workflows.handover.plan import Plan
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.superseding import drop_superseded
from lockd.workflows.steps import Run, Step, TryAgain, Workflow

KIND = "handover"


def _check(settings: Settings, run: Run) -> None:
    """Runs the datachecks, which may take hours, once the quick checks have shown that the copy can be made."""
    plan = Plan.of(settings, run.spec)
    run.lock(shared=[plan.source.resource])
    check_access(settings, plan)
    for target in plan.targets:
        with suppress(TryAgain):  # a target that is down now is checked again before its copy
            check_copy(plan.source, target, settings.copy_options).raise_for_problems(plan.source, target)
    check_data(settings, run)


def _copy(settings: Settings, run: Run) -> None:
    plan = Plan.of(settings, run.spec)
    run.lock(exclusive=[plan.target.resource], shared=[plan.source.resource])
    check_access(settings, plan, plan.target)
    copy_to_target(settings, run)


def _dispatch(settings: Settings, run: Run) -> None:
    plan = Plan.of(settings, run.spec)
    if plan.dispatch:
        run.lock(exclusive=[plan.dispatch.resource], shared=[plan.source.resource])
        check_access(settings, plan, plan.dispatch)
        dispatch(settings, run)


_STEPS: Mapping[str, Callable[[Settings, Run], None]] = {
    "datachecks": _check,
    "copy": _copy,
    "metadata": load_metadata,
    "dispatch": _dispatch,
    "superseded": drop_superseded,
    "events": send_events,
}


def workflow(settings: Settings) -> Workflow:
    steps = tuple(Step(name, partial(act, settings)) for name, act in _STEPS.items())
    return Workflow(KIND, steps, failed=partial(_give_back, settings))


def _give_back(settings: Settings, run: Run, _reason: str) -> None:
    """A handover that has ended before its metadata were loaded leaves its target as it was."""
    plan = Plan.of(settings, run.spec)

    def withdraw() -> None:
        """Else the next handover is compared with content that is gone."""
        metadata.withdraw(settings.metadata_store, run.job_id)

    keep_if_loaded(settings, run, plan)
    give_back(settings, run, COPY, plan.source, plan.target, withdraw)
    if plan.dispatch:
        give_back(settings, run, DISPATCH, plan.source, plan.dispatch)
    if run.recall(LOADED, False):
        run.report(f"{plan.target} keeps its new content, because its metadata are loaded", "WARN")
