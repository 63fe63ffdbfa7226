"""Tests which steps a handover runs and shows, also after an upgrade has added one."""

import pytest

from lockd.workflows.handover import workflow
from lockd.workflows.jobs import State
from lockd.workflows.serving.handovers import handover_message
from tests.workflows.handover.stepwise import restart, retry, work

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def submit_job(service):
    service.submit(service.source(3), "job")


def add_step(monkeypatch, before):
    step = workflow.HandoverStep("new", lambda _settings, _run: "New step", is_stage=lambda _plan: True)
    steps = list(workflow._STEPS)
    steps.insert(workflow.STEP_NAMES.index(before), step)
    monkeypatch.setattr(workflow, "_STEPS", tuple(steps))
    monkeypatch.setattr(workflow, "STEP_NAMES", tuple(each.name for each in steps))


def test_retry_keeps_every_step_before_the_copy(service, monkeypatch):
    add_step(monkeypatch, before="datachecks")
    work(service, "job", "metadata")
    retry(service, "job")
    assert service.job("job").done == ("new", "datachecks")
    assert service.job("job").progress_complete == 2
    assert work(service, "job").progress_complete == 4


def test_handover_neither_runs_nor_shows_a_new_step_that_it_has_passed(service, monkeypatch):
    work(service, "job", "events", restart)
    add_step(monkeypatch, before="datachecks")
    job = work(service, "job")
    assert job.state is State.SUCCEEDED
    assert "New step" not in service.messages("job")
    assert all(step.done for step in job.step_states(workflow.STEP_NAMES))


def test_steps_that_are_not_set_up_are_shown_as_skipped(service):
    steps = handover_message(work(service, "job")).steps
    assert [step.name for step in steps if step.skipped] == ["datachecks", "dispatch", "events"]


def test_new_step_does_not_run_in_a_retry_after_a_newer_handover_has_replaced_the_target(service, monkeypatch):
    add_step(monkeypatch, before="events")
    work(service, "job", "new")
    service.submit(service.source(5), "newer")
    assert work(service, "newer").state is State.SUCCEEDED
    retry(service, "job")
    assert "has since replaced" in work(service, "job").message
    assert "New step" in service.messages("newer")
    assert "New step" not in service.messages("job")
