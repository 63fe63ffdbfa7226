"""Runs handovers with the real job engine in the test's thread, in any order, and disturbs them at chosen places."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import metadata
from lockd.workflows.handover import build_workflow, rewind
from lockd.workflows.handover.required_checks import OwnChecks
from lockd.workflows.handover.workflow import KIND, STEP_NAMES
from lockd.workflows.jobs import Job
from lockd.workflows.steps import Failed, Run, Step, Stopped
from tests.workflows.handover.engine import Service
from tests.workflows.inline import run_job

_CALLS = {"copied": (databases, "copy"), "swapped": (databases, "replace"), "recorded": (metadata, "load")}
PLACES = (*STEP_NAMES, *_CALLS)
"""A handover can be disturbed before each step, and after each of these calls."""


def fail() -> None:
    raise Failed("the test says so")


def restart() -> None:
    """Ends a run without a rollback, as the death of its process would."""
    raise Stopped("the worker is gone")


def retry(service: Service, token: str) -> None:
    """Queues a handover again, without the service's early refusal."""
    checks = OwnChecks.read(service.settings).changes_for_retry(service.job(token).spec)
    service.jobs.retry(KIND, token, rewind=rewind, spec_changes=checks)


def work(service: Service, token: str, place: str = "", disturb: Callable[[], object] = fail) -> Job:
    """Runs a handover whether or not it has its turn, and calls `disturb` once at this place."""
    pending = [place]

    def reach(here: str) -> None:
        if here in pending:
            pending.clear()
            disturb()

    def watched(step: Step) -> Step:
        def action(run: Run) -> None:
            reach(step.name)
            step.action(run)

        return Step(step.name, action)

    workflow = build_workflow(service.settings)
    workflow = replace(workflow, steps=tuple(map(watched, workflow.steps)))
    with pytest.MonkeyPatch.context() as patch:
        if place in _CALLS:
            module, name = _CALLS[place]
            function = getattr(module, name)

            def call(*arguments: Any, **options: Any) -> Any:
                result = function(*arguments, **options)
                reach(place)
                return result

            patch.setattr(module, name, call)
        run_job(service.jobs, service.client, workflow, token)
    return service.job(token)
