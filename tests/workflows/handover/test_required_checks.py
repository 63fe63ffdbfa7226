"""Tests that a handover must pass the datachecks that the service has now, whichever process runs it."""

import json
from contextlib import ExitStack
from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from lockd.workflows import databases
from lockd.workflows.databases import datachecks
from lockd.workflows.handover import CheckRecorder, Settings, build_workflow, check, required_checks, rewind
from lockd.workflows.handover.required_checks import FIELD, OwnChecks
from lockd.workflows.handover.workflow import KIND, place_of
from lockd.workflows.jobs import Backlog, Jobs, State, WorkerPool
from lockd.workflows.jobs.values import Level
from lockd.workflows.settings import CommonSettings
from tests.support.tiers import REPETITION
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE
from tests.workflows.handover.stepwise import restart, retry, work

# Every source has three genes.
LAX = {"name": "Genes", "groups": ["core"], "expects": "genes", "value": "SELECT COUNT(*) FROM gene", "at_least": 1}
STRICT = {**LAX, "at_least": 100}
OTHER = {**LAX, "name": "Other", "groups": ["variation"]}
ALWAYS = {"name": "Always", "expects": "nothing", "value": "SELECT 1", "at_least": 1}

CHANGES = [
    pytest.param([STRICT], [LAX], State.SUCCEEDED, id="laxer"),
    pytest.param([LAX], [STRICT], State.FAILED, id="stricter"),
    pytest.param([OTHER], [OTHER, STRICT], State.FAILED, id="longer"),
    pytest.param([{**LAX, "seconds": 0.000001}], [LAX], State.SUCCEEDED, id="timeout"),
    pytest.param([LAX], [{**LAX, "at_least": 1.0}], State.SUCCEEDED, id="equal but for its hash"),
]
REMOVALS = [
    pytest.param([ALWAYS, STRICT], [ALWAYS], State.SUCCEEDED, id="shorter"),
    pytest.param([OTHER, STRICT], [OTHER], State.SUCCEEDED, id="none left"),
]


class Process:
    """Stands for a service or a worker with its own file of datachecks. It acts only when a test tells it to."""

    def __init__(self, service, name, checks):
        self.file = service.folder / f"{name}.yml"
        self.write(checks)
        is_worker = "worker" in name
        self.settings = replace(service.settings, datachecks_file=str(self.file) if checks else "", is_worker=is_worker)
        self.jobs = Jobs(service.jobs.database)
        self.workflow = build_workflow(self.settings, None if is_worker else CheckRecorder(self.jobs).record)
        common = CommonSettings(jobs_uri="")
        self.pool = WorkerPool(self.jobs, self.workflow, common, prepare_report=lambda _job, report: report)

    def write(self, checks):
        self.file.write_text(json.dumps(checks))

    def validate(self, token="job", name=CORE):
        source = samples.sqlite(self.file.parent / token / f"{name}.db", genes=3)
        return check(self.settings, {"src_uri": source.uri, "contact": "a@example.org", "comment": "c", "token": token})

    def submit(self, token="job", name=CORE):
        self.jobs.submit(KIND, self.validate(token, name))

    def search(self):
        self.pool._search()

    def work(self):
        """Searches for jobs once, runs those that it takes, and returns the handover `job` as the API shows it."""
        self.search()
        self.pool._fill()
        for thread in list(self.pool._threads.values()):
            thread.join()
        return Backlog(self.jobs.database, KIND, place_of).explain(self.jobs.get(KIND, "job"))


@pytest.fixture
def start(service):
    """Yields a function that starts a service or, if its name says so, a worker."""

    def start(name, checks):
        process = Process(service, name, checks)
        stack.callback(process.pool.stop)
        process.search()
        return process

    with ExitStack() as stack:
        yield start


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "state", "is_moved"),
    [
        *(pytest.param(*case.values, False, id=case.id) for case in CHANGES),
        *(pytest.param(*case.values, True, id=f"{case.id}, moved") for case in CHANGES[:2]),
        *(pytest.param(*case.values, True, id=f"{case.id}, moved", marks=REPETITION) for case in CHANGES[2:]),
    ],
)
def test_queued_handover_uses_the_present_datachecks_of_a_lone_service(start, old, new, state, is_moved):
    web = start("web", old)
    web.submit()
    web.search()
    if is_moved:
        web.file.unlink()
        assert "datachecks cannot be read" in web.work().message
        web = start("moved", new)
    web.write(new)
    job = web.work()
    assert job.state is state
    assert ("Genes expects" in job.message) is (state is State.FAILED)


@pytest.mark.slow
@pytest.mark.parametrize("is_worker_first", [False, True])
def test_handover_uses_a_new_file_once_the_service_and_the_worker_have_it(start, is_worker_first):
    web = start("web", [STRICT])
    worker = start("worker", [STRICT])
    web.submit()
    order = (worker, web) if is_worker_first else (web, worker)
    for process, state in zip(order, (State.QUEUED, State.SUCCEEDED), strict=True):
        process.write([LAX])
        web.search()
        assert worker.work().state is state


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new", "state"), CHANGES + REMOVALS)
def test_outdated_worker_neither_passes_nor_fails_an_affected_handover(start, old, new, state):
    start("web", new).submit()
    assert start("outdated-worker", old).work().state is State.QUEUED
    assert start("worker", new).work().state is state


@pytest.mark.slow
@pytest.mark.parametrize("state", [State.QUEUED, State.RUNNING], ids=["queued", "its worker has died"])
def test_handover_that_no_worker_can_check_waits_and_names_the_check_once(service, start, state):
    web = start("web", [STRICT, OTHER])
    web.submit()
    samples.execute(service.folder / "jobs.db", f"UPDATE lockd_jobs SET state = '{state}'")
    web.submit("unrelated", "homo_sapiens_variation_100_38")
    with capture_logs() as logs:
        worker = start("worker", [LAX, OTHER])
        job = worker.work()
        assert worker.work().revision == job.revision
    assert job.state is state
    assert "differs from the service's datachecks in Genes" in job.message
    assert sum("in Genes" in line.get("reason", "") for line in logs) == 1
    assert service.job("unrelated").state is State.SUCCEEDED
    service.jobs.cancel(KIND, "job")
    assert worker.work().state is State.CANCELLED


@pytest.mark.slow
def test_process_without_datachecks_does_not_copy_a_handover_that_was_accepted_with_some(service, start):
    web = start("web", [LAX])
    web.submit()
    assert start("worker", []).work().state is State.QUEUED
    without = start("without", [])
    for _ in range(2):
        assert without.work().state is State.FAILED
        assert "dc_uri is not set" in service.job("job").message
        retry(service, "job")
    assert not databases.exists(service.target)
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
@pytest.mark.parametrize("checks", [[], [STRICT]])
@pytest.mark.parametrize("cause", ["changed source", "recheck"])
def test_outdated_worker_leaves_a_handover_whose_datachecks_must_be_repeated(service, start, cause, checks):
    web = start("web", [LAX])
    web.submit()
    service.settings = web.settings
    if cause == "recheck":
        work(service, "job", "copy")
        service.jobs.retry(KIND, "job", rewind=lambda job: rewind(job, recheck=True))
    else:
        work(service, "job", "copy", restart)
        samples.sqlite(service.folder / "job" / f"{CORE}.db", genes=9)
    worker = start("worker", checks)
    assert worker.work().state is State.QUEUED
    assert "left it to others" in worker.work().message
    assert not databases.exists(service.target)
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
@pytest.mark.parametrize("is_noticed", [True, False])
@pytest.mark.parametrize(("old", "new", "state"), CHANGES[:2])
def test_verdict_is_discarded_if_the_datachecks_change_while_they_run(start, monkeypatch, old, new, state, is_noticed):
    web = start("web", old)
    web.submit()
    find_problems = datachecks.problems

    def change_the_file(*arguments):
        web.write(new)
        if is_noticed:
            web.workflow.reload()
        return find_problems(*arguments)

    monkeypatch.setattr(datachecks, "problems", change_the_file)
    assert web.work().state is State.QUEUED
    assert web.work().state is state


@pytest.mark.slow
@pytest.mark.parametrize(
    ("checks", "count"),
    [([ALWAYS], 1), ([ALWAYS, LAX], 1), ([STRICT, ALWAYS], 0), ([ALWAYS, STRICT, {**LAX, "name": "New"}], 0)],
    ids=["removed", "changed", "reordered", "added"],
)
def test_handover_gets_a_warning_if_a_service_changes_or_removes_one_of_its_datachecks(service, start, checks, count):
    start("web", [ALWAYS, STRICT]).submit()
    second = start("second", checks)
    second.search()
    warnings = [report.message for report in service.jobs.reports(KIND, "job") if report.level is Level.WARN]
    assert warnings == [f"Datachecks changed or removed by the service that uses {second.file}: Genes"] * count


@pytest.mark.slow
@pytest.mark.parametrize(
    "checks",
    [[ALWAYS], [OTHER], [ALWAYS, {**LAX, "name": "New"}], [ALWAYS, {**LAX, "groups": ["variation"]}]],
    ids=["removed", "none left", "renamed", "moved to another group"],
)
def test_handover_that_has_lost_a_datacheck_fails_until_it_is_retried(service, start, checks):
    web = start("web", [ALWAYS, LAX])
    web.submit()
    web.write(checks)
    job = web.work()
    assert job.state is State.FAILED
    assert "Genes. Restore them" in job.message
    assert not databases.exists(service.target)
    service.settings = web.settings
    retry(service, "job")
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
@pytest.mark.parametrize(("repaired", "state"), [([ALWAYS], State.FAILED), ([ALWAYS, LAX], State.SUCCEEDED)])
def test_retry_while_the_file_is_unreadable_gives_up_no_datacheck(service, start, repaired, state):
    web = start("web", [ALWAYS, STRICT])
    web.submit()
    assert web.work().state is State.FAILED
    web.write([])
    web.search()
    service.settings = web.settings
    retry(service, "job")
    web.write(repaired)
    assert web.work().state is state


@pytest.mark.slow
def test_worker_fails_a_handover_and_names_each_datacheck_that_other_services_have_removed(start):
    start("web", [ALWAYS, LAX]).submit()
    start("second", [ALWAYS])
    start("third", [OTHER])
    job = start("worker", [OTHER]).work()
    assert job.state is State.FAILED
    assert "for this database: Always; Genes." in job.message


@pytest.mark.slow
def test_handover_fails_if_a_file_has_replaced_the_datacheck_service(service, start):
    service.submit(service.source(3), "job")
    with_url = replace(service.settings, datachecks="http://127.0.0.1:1")
    CheckRecorder(service.jobs).record(OwnChecks.read(with_url))
    assert "for this database: the datacheck service." in start("second", [LAX]).work().message


@pytest.mark.slow
def test_handover_succeeds_if_its_datacheck_is_back_before_it_runs(start):
    web = start("web", [ALWAYS, STRICT, OTHER])
    web.submit()
    web.write([ALWAYS])
    web.search()
    web.write([ALWAYS, LAX])
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
@pytest.mark.parametrize("checks", [[ALWAYS], []], ids=["shorter", "invalid"])
def test_handover_that_has_passed_its_datachecks_succeeds_although_their_file_changes(service, start, checks):
    web = start("web", [ALWAYS, LAX])
    web.submit()
    service.settings = web.settings
    work(service, "job", "copy", restart)
    web.write(checks)
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
def test_file_may_change_during_a_submission(start):
    web = start("web", [STRICT])
    submission = web.validate()
    web.write([LAX])
    web.search()
    web.jobs.submit(KIND, submission)
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
def test_handover_that_is_submitted_while_the_file_is_invalid_waits_for_its_repair(start):
    web = start("web", [LAX])
    web.write([])
    web.submit()
    assert "must be a list of datachecks" in web.work().message
    assert start("worker", [OTHER]).work().state is State.QUEUED
    web.write([LAX])
    assert web.work().state is State.SUCCEEDED


@pytest.mark.slow
def test_running_service_leaves_the_handover_of_a_service_with_other_datachecks(start):
    strict = start("strict", [STRICT])
    lax = start("lax", [LAX])
    strict.submit()
    assert "differs from another service's datachecks in Genes" in lax.work().message
    assert "Genes expects" in strict.work().message


@pytest.mark.slow
def test_worker_runs_its_own_datachecks_if_the_service_has_none(start):
    start("web", []).submit()
    assert "Genes expects" in start("worker", [STRICT]).work().message


@pytest.mark.slow
@pytest.mark.parametrize(("checks", "state"), [([], State.SUCCEEDED), ([LAX], State.QUEUED)])
def test_handover_of_an_earlier_release_needs_the_datachecks_of_the_upgraded_service(service, start, checks, state):
    service.submit(service.source(3), "job")
    samples.execute(service.folder / "jobs.db", "UPDATE lockd_jobs SET spec = json_remove(spec, '$.required_checks')")
    worker = start("worker", [])
    assert worker.work().state is State.QUEUED
    start("web", checks)
    start("without", [])
    assert worker.work().state is state


@pytest.mark.parametrize(
    ("record", "able"),
    [
        pytest.param(None, {"none", "same", "other", "url"}, id="no dc_uri"),
        pytest.param([], {"none"}, id="no check applies"),
        pytest.param({"origin": "the datacheck service", "hashes": []}, {"url"}, id="datacheck service"),
        pytest.param({"origin": "/a.yml", "hashes": ["88a3e262670a", "5ce8fea6b6c2"]}, {"same"}, id="0.12"),
        pytest.param({"origin": "/a.yml", "hashes": ["88a3e262670a"], "names": ["Genes"]}, {"same"}, id="0.13"),
    ],
)
def test_worker_takes_a_handover_only_if_its_datachecks_fit_the_record(tmp_path, record, able):
    (tmp_path / "same").write_text(json.dumps([LAX, OTHER]))
    (tmp_path / "other").write_text(json.dumps([STRICT, OTHER]))
    uris = {"none": "", "url": "http://127.0.0.1:1/", "same": f"{tmp_path}/same", "other": f"{tmp_path}/other"}
    spec = {"src_uri": f"sqlite:///{tmp_path}/{CORE}.db", FIELD: record}
    for name, uri in uris.items():
        settings = replace(Settings.of({"dc_uri": uri}, tmp_path), is_worker=True)
        assert bool(required_checks.obstacle(settings, OwnChecks.read(settings), spec)) is (name not in able), name
