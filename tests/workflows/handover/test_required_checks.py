"""Tests that a handover which was accepted with datachecks is not copied without them."""

import json
from contextlib import closing

import pytest

from lockd.workflows import databases
from lockd.workflows.handover import Settings, build_workflow, record_required_checks
from lockd.workflows.jobs import State
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.stepwise import restart, retry, work

pytestmark = pytest.mark.slow

FEW = {"name": "Genes", "expects": "few genes", "value": "SELECT COUNT(*) FROM gene", "at_most": 4}
LAX = {**FEW, "at_most": 100}


def written(path, *checks):
    path.write_text(json.dumps(checks))
    return str(path)


@pytest.fixture
def service(tmp_path, lockd_client):
    service = Service(tmp_path, lockd_client, dc_uri=written(tmp_path / "checks.yml", FEW))
    with closing(service.jobs.database):
        service.submit(service.source(3), "job")
        yield service
        assert service.workers.stop()


def other_settings(service, *checks):
    return Settings.of({"dc_uri": written(service.folder / "other.yml", *checks)} if checks else {}, service.folder)


def is_left_by_worker(service, settings):
    job = service.job("job")
    return bool(build_workflow(settings, is_worker=True).place_of(job.id, job.spec, job.memory).obstacle)


@pytest.mark.parametrize("checks", [[], [{**FEW, "groups": ["variation"]}], [{**LAX, "name": "Another"}]])
def test_process_without_the_datachecks_does_not_copy_until_they_are_restored(service, checks):
    original = service.settings
    service.settings = other_settings(service, *checks)
    assert is_left_by_worker(service, service.settings) is (not checks)
    assert f"accepted with the datachecks of {original.datachecks_file}" in work(service, "job").message
    assert not databases.exists(service.target)
    service.settings = original
    retry(service, "job")
    assert work(service, "job").state is State.SUCCEEDED


def test_process_without_datachecks_does_not_copy_a_source_that_has_changed_since_they_passed(service):
    work(service, "job", "copy", restart)
    samples.sqlite(service.folder / "from-3" / f"{samples.CORE}.db", genes=9)
    service.settings = other_settings(service)
    assert "dc_uri is not set" in work(service, "job").message
    assert not databases.exists(service.target)


def test_worker_may_keep_the_datachecks_under_another_path(service):
    service.settings = other_settings(service, {**FEW, "name": "Renamed"}, {**LAX, "name": "Additional"})
    assert not is_left_by_worker(service, service.settings)
    assert work(service, "job").state is State.SUCCEEDED


def test_retry_requires_the_present_datachecks_of_the_service_unless_it_has_none(service):
    written(service.folder / "checks.yml", {**FEW, "groups": ["variation"]})
    assert "lacks Genes" in work(service, "job").message
    service.settings = other_settings(service)
    retry(service, "job")
    assert "dc_uri is not set" in work(service, "job").message
    service.settings = other_settings(service, {**LAX, "name": "Another"})
    retry(service, "job")
    assert work(service, "job").state is State.SUCCEEDED


def test_queued_handover_runs_a_corrected_file_under_another_path_and_says_so(service):
    service.submit(service.source(9), "large")
    service.settings = other_settings(service, LAX)
    assert not is_left_by_worker(service, service.settings)
    assert work(service, "large").state is State.SUCCEEDED
    reports = "\n".join(service.messages("large"))
    assert f"different or missing in {service.folder}/other.yml" in reports
    assert f"Ran the datachecks of {service.folder}/other.yml: Genes" in reports


def test_database_to_which_no_datacheck_applied_needs_none_in_a_moved_and_corrected_file(service):
    written(service.folder / "checks.yml", {**FEW, "groups": ["variation"]})
    service.submit(service.source(9), "unchecked")
    service.settings = other_settings(service, {**LAX, "groups": ["variation"]})
    assert work(service, "unchecked").state is State.SUCCEEDED


def test_file_of_datachecks_may_be_edited_after_a_submission(service):
    written(service.folder / "checks.yml", {**LAX, "name": "Another"})
    assert work(service, "job").state is State.SUCCEEDED


@pytest.mark.parametrize("has_checks", [False, True])
def test_handover_of_an_earlier_release_needs_the_datachecks_of_the_upgraded_service(service, has_checks):
    samples.execute(service.folder / "jobs.db", "UPDATE lockd_jobs SET spec = json_remove(spec, '$.required_checks')")
    without = other_settings(service)
    assert is_left_by_worker(service, without)
    assert not is_left_by_worker(service, service.settings)
    record_required_checks(service.settings if has_checks else without, service.jobs)
    record_required_checks(without, service.jobs)
    assert is_left_by_worker(service, without) is has_checks
