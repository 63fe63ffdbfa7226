"""Tests that a handover replaces or drops a database only when the manual says so.

These tests are in the gate. They use the real job engine, and look only at the databases and at what a job reports.
"""

import json
from dataclasses import replace
from functools import partial
from pathlib import Path

import httpx
import pytest

from lockd.workflows import databases
from lockd.workflows.jobs import State
from lockd.workflows.serving.main import handover_service
from lockd_client.handover import HandoverClient
from tests.cli.handovers import run
from tests.support.eventually import TIMEOUT_S
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE, genes
from tests.workflows.handover.stepwise import fail, restart, retry, work
from tests.workflows.serving.service import started

pytestmark = pytest.mark.slow

COUNT = "SELECT COUNT(*) FROM gene"
PASSING = {"value": COUNT, "at_least": 1}
OLD_ASSEMBLY = "homo_sapiens_core_100_36"


def write_checks(folder, *checks):
    named = [{"name": f"Check{number}", "expects": "all is well", **check} for number, check in enumerate(checks, 1)]
    (folder / "checks.yml").write_text(json.dumps(named))
    return str(folder / "checks.yml")


@pytest.fixture(autouse=True)
def add_datachecks_and_a_target_with_one_gene(service):
    service.settings = replace(service.settings, datachecks_file=write_checks(service.folder, PASSING))
    samples.sqlite(Path(service.target.path), genes=1)


@pytest.fixture
def old(service):
    """Hands over an earlier assembly, submits the handover `job` that supersedes it, and returns the former."""
    service.submit(samples.sqlite(service.folder / "from-old" / f"{OLD_ASSEMBLY}.db"), "old")
    assert work(service, "old").state is State.SUCCEEDED
    service.submit(service.source(3), "job")
    return service.target.with_name(OLD_ASSEMBLY)


def staged(service):
    """Returns the names of all files in the staging folder, including any working copies."""
    return sorted(path.name.removesuffix(".db") for path in (service.folder / "staging").iterdir())


@pytest.mark.parametrize(
    ("place", "count", "outcome"),
    [
        ("copy", 1, "as it was."),
        ("swapped", 1, "as it was."),
        ("events", 3, "is not rolled back"),
    ],
)
def test_cancelled_handover_says_what_its_target_contains(service, place, count, outcome):
    service.submit(service.source(3), "job")
    job = work(service, "job", place, partial(service.jobs.cancel, "handover", "job"))
    assert job.state is State.CANCELLED
    assert genes(service.target) == count
    assert outcome in job.message


def test_handover_that_is_cancelled_while_it_drops_the_former_content_does_not_claim_a_rollback(service, monkeypatch):
    finalize = databases.finalize

    def finalize_and_cancel(*arguments):
        finalize(*arguments)
        service.jobs.cancel("handover", "job")

    monkeypatch.setattr(databases, "finalize", finalize_and_cancel)
    service.submit(service.source(3), "job")
    assert "may have the new content" in work(service, "job").message
    assert genes(service.target) == 3


@pytest.mark.parametrize(
    ("place", "state"),
    [("copied", State.FAILED), ("swapped", State.FAILED), ("recorded", State.FAILED), ("swapped", State.CANCELLED)],
)
def test_unfinished_handover_restores_its_target_and_can_be_retried(service, place, state):
    service.submit(service.source(3), "job")
    end = fail if state is State.FAILED else partial(service.jobs.cancel, "handover", "job")
    assert work(service, "job", place, end).state is state
    assert genes(service.target) == 1
    assert staged(service) == [CORE]
    assert not any("is not rolled back" in message for message in service.messages("job"))
    retry(service, "job")
    assert work(service, "job").state is State.SUCCEEDED
    assert genes(service.target) == 3
    assert staged(service) == [CORE]


def test_failure_after_the_metadata_step_keeps_the_new_content_and_says_so(service):
    service.submit(service.source(3), "job")
    assert work(service, "job", "events").state is State.FAILED
    assert genes(service.target) == 3
    assert any("is not rolled back" in message for message in service.messages("job"))


@pytest.mark.parametrize(
    "failing",
    [{"value": COUNT, "at_most": 2}, {"no_rows": "SELECT * FROM no_such"}, {"command": ["sh", "-c", "kill -9 $$"]}],
    ids=["wrong value", "broken query", "killed command"],
)
def test_one_failed_datacheck_among_others_keeps_the_target_also_in_a_retry(service, failing):
    write_checks(service.folder, PASSING, {**PASSING, "groups": ["variation"]}, failing, PASSING)
    service.submit(service.source(3), "job")
    assert "Check3 expects" in work(service, "job").message
    retry(service, "job")
    assert work(service, "job").state is State.FAILED
    assert genes(service.target) == 1


def test_output_of_a_failed_datacheck_is_stored_with_the_handover(service):
    write_checks(service.folder, {"command": ["sh", "-c", "echo 2 genes; echo no name >&2; exit 1"]})
    service.submit(service.source(3), "job")
    assert work(service, "job").message.endswith("2 genes; on stderr: no name")
    assert service.messages("job")[-3:-1] == ["Check1 wrote to stdout:\n2 genes", "Check1 wrote to stderr:\nno name"]


def test_superseded_database_is_dropped_only_once_its_successor_is_final(service, old):
    assert work(service, "job", "recorded").state is State.FAILED
    assert databases.exists(old)
    retry(service, "job")
    assert work(service, "job").state is State.SUCCEEDED
    assert staged(service) == [CORE]


def test_superseded_database_is_kept_if_its_successor_has_vanished(service, old):
    work(service, "job", "superseded", Path(service.target.path).unlink)
    assert databases.exists(old)


def test_superseded_database_is_dropped_under_its_exclusive_lock(service, old, monkeypatch):
    drop = databases.drop

    def drop_if_locked(*arguments):
        assert not service.client.try_lock(old.resource, ttl=30, shared=True).acquired
        return drop(*arguments)

    monkeypatch.setattr(databases, "drop", drop_if_locked)
    assert work(service, "job").state is State.SUCCEEDED
    assert not databases.exists(old)


def test_source_that_has_changed_since_its_first_copy_is_not_dispatched(service, web):
    source = service.source(3)
    service.submit(source, "job")
    work(service, "job", "dispatch", restart)
    samples.sqlite(Path(source.path), genes=9)
    assert "has changed before its copy" in work(service, "job").message
    assert genes(service.target) == 3
    assert genes(web) == 2


def test_failed_dispatch_restores_only_the_second_target_and_can_be_retried(service, web):
    service.submit(service.source(3), "job")
    work(service, "job", "dispatch", restart)
    assert work(service, "job", "swapped").state is State.FAILED
    assert genes(service.target) == 3
    assert genes(web) == 2
    retry(service, "job")
    assert work(service, "job").state is State.SUCCEEDED
    assert genes(web) == 3
    assert list((service.folder / "web").iterdir()) == [Path(web.path)]


@pytest.mark.parametrize("way", ["command", "client", "Ensembl's route"])
def test_retry_with_a_recheck_runs_a_datacheck_that_was_added_later(service, way):
    service.submit(service.source(3), "job")
    work(service, "job", "copy")
    write_checks(service.folder, PASSING, {"value": COUNT, "at_most": 2})
    with started(service.folder, make=handover_service(service.settings)) as api:
        url = f"http://127.0.0.1:{api.server.http_port}"
        if way == "command":
            run(api, "retry", "job", "--recheck")
        elif way == "client":
            HandoverClient(url).retry_handover("job", recheck=True)
        else:
            httpx.get(f"{url}/jobs/restart?handover_token=job&task_name=datacheck", timeout=TIMEOUT_S, trust_env=False)
    assert "Check2 expects" in work(service, "job").message
    assert genes(service.target) == 1


def test_newer_handover_to_another_folder_does_not_stop_an_older_one(service):
    elsewhere = samples.sqlite(service.folder / "elsewhere" / f"{CORE}.db")
    service.submit(service.source(3), "older")
    service.submit(service.source(1), "newer", elsewhere)  # It has the same rows as the older one's target.
    assert work(service, "newer").state is State.SUCCEEDED
    assert work(service, "older").state is State.SUCCEEDED
