"""Tests what a handover concludes from the answers of Ensembl's services, also after a lost reply or a retry.

The fake services never open a database, so SQLite files stand in for the MySQL databases that the real ones need.
"""

import json
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.handover import build_workflow
from lockd.workflows.jobs import State
from tests.workflows.handover import samples, stepwise
from tests.workflows.handover.ensembl import Ensembl, serving
from tests.workflows.handover.samples import CORE, genes
from tests.workflows.handover.stepwise import retry
from tests.workflows.inline import InlineWorker, idle

pytestmark = pytest.mark.slow

RUNNING = {"status": "running", "overall_status": "Running"}
COMPLETE = {"status": "complete", "overall_status": "Complete"}
FAILED = {"status": "failed", "overall_status": "Failed"}
OLD = "homo_sapiens_core_100_36"


@pytest.fixture(autouse=True)
def give_the_target_one_gene(service):
    samples.sqlite(Path(service.target.path), genes=1)


@pytest.fixture
def begin(service, monkeypatch):
    """Yields a function that submits a handover of three genes, and returns the fake service that it will use."""

    def begin(kind, *states):
        source = service.source(3)
        service.submit(source, "job")
        remote.states = list(states)
        url = remote.url
        if kind == "copies":
            url += "/jobs"
            remote.shape = lambda body: body
            remote.on_post = lambda _body: shutil.copy(source.path, databases.scratch(service.target, "job").path)
            monkeypatch.setattr(databases, "verify_external", lambda *_: None)
        service.settings = replace(service.settings, **{kind: url})
        return remote

    with serving(Ensembl()) as remote:
        yield begin


def work(service, *meanwhile):
    InlineWorker(service.jobs, service.client).work(build_workflow(service.settings), "job", *meanwhile, outage_max=60)
    return service.job("job")


def change_source(service):
    samples.sqlite(service.folder / "from-3" / f"{CORE}.db", genes=4)


@pytest.mark.parametrize("kind", ["datachecks", "copies", "metadata"])
def test_job_is_submitted_again_by_a_retry_but_not_after_a_lost_reply_or_a_restart(service, begin, kind):
    remote = begin(kind, FAILED)
    remote.errors = [(0, "")]
    assert work(service, idle).state is State.FAILED
    assert len(remote.posted) == 1
    assert genes(service.target) == 1
    remote.states = [RUNNING, COMPLETE]
    retry(service, "job")
    assert work(service).ended is None
    assert work(service).state is State.SUCCEEDED
    assert len(remote.posted) == 2
    assert remote.asked[-1] == "/jobs/2"
    assert genes(service.target) == 3


@pytest.mark.parametrize("kind", ["datachecks", "copies"])
def test_job_that_saw_earlier_content_of_the_source_is_submitted_again(service, begin, kind):
    remote = begin(kind, RUNNING, COMPLETE)
    work(service)
    change_source(service)
    assert work(service, idle).state is State.SUCCEEDED
    assert len(remote.posted) == 2
    assert genes(service.target) == 4


@pytest.mark.parametrize("kind", ["copies", "metadata"])
def test_job_is_submitted_again_if_another_handover_has_undone_the_swap(service, begin, kind):
    remote = begin(kind, COMPLETE if kind == "copies" else RUNNING)
    if kind == "copies":
        stepwise.work(service, "job", "metadata", stepwise.restart)
    else:
        work(service)
    databases.restore_all(service.target)
    remote.states = [COMPLETE]
    assert work(service).state is State.SUCCEEDED
    assert len(remote.posted) == 2
    assert genes(service.target) == 3


@pytest.mark.parametrize(
    ("kind", "end", "left"), [("copies", COMPLETE, 1), ("metadata", FAILED, 1), ("metadata", COMPLETE, 3)]
)
def test_cancellation_waits_for_a_running_job_and_keeps_the_target_only_if_it_was_loaded(
    service, begin, kind, end, left
):
    begin(kind, RUNNING, RUNNING, RUNNING, end)
    assert work(service, partial(service.jobs.cancel, "handover", "job")).ended is None
    assert work(service).state is State.CANCELLED
    assert genes(service.target) == left
    assert list((service.folder / "staging").iterdir()) == [Path(service.target.path)]


def test_incomplete_copy_is_made_again_after_an_abandoned_swap_was_undone(service, begin):
    databases.copy(service.source(9), service.target, "abandoned")
    databases.replace(service.target, "abandoned")
    remote = begin("copies", COMPLETE)
    copy = remote.on_post
    remote.on_post = lambda _body: None
    work(service)
    assert genes(service.target) == 1
    remote.on_post = copy
    assert work(service).state is State.SUCCEEDED


def test_datachecks_without_a_result_are_awaited_unless_their_own_job_is_listed_as_failed(service, begin):
    remote = begin("datachecks", {"status": "incomplete", "progress": {"inprogress": "0"}})
    lists = [{}, [7, {"id": 2, "status": "failed"}, {"id": 1, "status": "running"}], [{"id": 1, "status": "failed"}]]
    *harmless, final = (partial(remote.others.update, {"/jobs?job_id=1": each}) for each in lists)
    assert work(service, *harmless).ended is None
    assert "their pipeline has failed" in work(service, final).message


@pytest.mark.parametrize("output", [{"failed_total": "1"}, {"failed_total": "some"}, {"passed_total": 0}])
def test_complete_datacheck_job_does_not_pass_with_failures_or_without_checks(service, begin, output):
    begin("datachecks", {**COMPLETE, "output": output})
    assert work(service).state is State.FAILED
    assert genes(service.target) == 1


@pytest.mark.parametrize(
    ("details", "is_dropped"),
    [
        ([json.dumps({"current_database_list": [7, "mysql", "mus_musculus_core_100_38", OLD]}), None], True),
        (["{", "[]", {"current_database_list": [OLD, CORE]}], False),
    ],
)
def test_only_an_earlier_database_that_the_metadata_service_lists_is_dropped(service, begin, details, is_dropped):
    service.submit(samples.sqlite(service.folder / f"{OLD}.db"), "old")
    stepwise.work(service, "old")
    events = [{"type": "other", "genome": "homo_sapiens", "details": each} for each in details]
    begin("metadata", {**COMPLETE, "output": {"events": [*events, "text", {"type": "other"}]}})
    assert work(service).state is State.SUCCEEDED
    assert databases.exists(service.target.with_name(OLD)) is not is_dropped
    assert any("without a type or genome" in message for message in service.messages("job"))


@pytest.mark.parametrize(("kind", "left"), [("copies", 1), ("metadata", 3)])
def test_cancellation_during_the_submission_waits_for_the_job(service, begin, kind, left):
    remote = begin(kind, RUNNING, COMPLETE)
    remote.on_post = lambda _body: service.jobs.cancel("handover", "job")
    assert work(service).ended is None
    assert work(service).state is State.CANCELLED
    assert len(remote.posted) == 1
    assert genes(service.target) == left


def test_cancellation_does_not_keep_a_swap_that_another_handover_has_undone(service, begin):
    remote = begin("metadata", RUNNING)
    work(service)
    databases.restore_all(service.target)
    service.jobs.cancel("handover", "job")
    remote.states = [COMPLETE]
    assert work(service).state is State.CANCELLED
    retry(service, "job")
    assert work(service).state is State.SUCCEEDED
    assert genes(service.target) == 3
