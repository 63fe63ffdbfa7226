"""Tests which steps a handover runs and shows, also after an upgrade has added one."""

from contextlib import closing

import pytest

from lockd.workflows.handover import workflow
from lockd.workflows.jobs import State
from lockd.workflows.serving.handovers import handover_message
from tests.workflows.handover.engine import Service
from tests.workflows.handover.stepwise import restart, retry, work

pytestmark = pytest.mark.slow


@pytest.fixture
def service(tmp_path, lockd_client):
    service = Service(tmp_path, lockd_client)
    with closing(service.jobs.database):
        service.submit(service.source(3), "job")
        yield service
        assert service.workers.stop()


def add_first_step(monkeypatch):
    step = workflow.HandoverStep("new", lambda _settings, _run: "New step", is_stage=lambda _plan: True)
    monkeypatch.setattr(workflow, "_STEPS", (step, *workflow._STEPS))
    monkeypatch.setattr(workflow, "STEP_NAMES", ("new", *workflow.STEP_NAMES))


def test_retry_keeps_every_step_before_the_copy(service, monkeypatch):
    add_first_step(monkeypatch)
    work(service, "job", "metadata")
    retry(service, "job")
    assert service.job("job").done == ("new", "datachecks")
    assert service.job("job").progress_complete == 2
    assert work(service, "job").progress_complete == 4


def test_handover_neither_runs_nor_shows_a_new_step_that_it_has_passed(service, monkeypatch):
    work(service, "job", "events", restart)
    add_first_step(monkeypatch)
    job = work(service, "job")
    assert job.state is State.SUCCEEDED
    assert "New step" not in service.messages("job")
    assert all(step.done for step in job.step_states(workflow.STEP_NAMES))


def test_steps_that_are_not_set_up_are_shown_as_skipped(service):
    steps = handover_message(work(service, "job")).steps
    assert [step.name for step in steps if step.skipped] == ["datachecks", "dispatch", "events"]
