"""Runs events for three genomes at once in a real eHive, on SQLite and on MariaDB.

    EHIVE_ROOT_DIR=~/ensembl-hive make suite NAME=ehive

The variable names a checkout of Ensembl/ensembl-hive. That needs the program sqlite3, and Perl with DBI, DBD::SQLite,
DBD::mysql, JSON, Capture::Tiny, DateTime::Format::ISO8601 and Proc::Daemon. Only the suite collects this file.

Wheat has the trouble in each scenario. Its events must stay in order, and those of the other genomes must finish.
"""

import itertools
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import inspect

from lockd.workflows import handover
from lockd.workflows.databases import Address, connected
from lockd.workflows.event import AlreadyRunning, EventJob, Events, Settings, State, polling, tracking
from lockd.workflows.event.lookups import Lookups, Process
from tests.suites.ehive.pipeline import PATIENCE_S, Pipeline
from tests.support.eventually import eventually
from tests.workflows import conftest as servers
from tests.workflows.event import conftest as service
from tests.workflows.event import hives, progress
from tests.workflows.event.progress import alerts, define
from tests.workflows.handover.engine import Service
from tests.workflows.inline import run_job

pytestmark = pytest.mark.external

mariadb = servers.mariadb
new_name = servers.new_name
hive = service.hive
jobs = service.jobs
serve = service.serve

STEPS = ("plan.0", "dump.1", "dump.2", "compress.1", "compress.2", "publish.0")


@pytest.fixture(params=["sqlite", "mariadb"])
def pipeline(request, tmp_path, new_name) -> Iterator[Pipeline]:
    checkout = Path(os.environ.get("EHIVE_ROOT_DIR", os.devnull)).resolve()
    if not (checkout / "scripts" / "beekeeper.pl").exists():
        pytest.exit("set EHIVE_ROOT_DIR to a checkout of Ensembl/ensembl-hive", returncode=2)
    if request.param == "sqlite":
        address = Address.of(f"sqlite:///{tmp_path}/dumps.sqlite")
    else:
        address = request.getfixturevalue("mariadb").with_name(new_name())
    pipeline = Pipeline(checkout, tmp_path, address)
    yield pipeline
    pipeline.stop()


@pytest.fixture
def events(pipeline, jobs, lockd_client, serve, monkeypatch) -> Events:
    """Starts an event service with the process `dumps`."""
    monkeypatch.setattr(tracking, "POLL_MIN_S", 0.5)
    monkeypatch.setattr(tracking, "POLL_MAX_S", 1)
    monkeypatch.setattr(tracking, "RECHECK_S", 5)
    monkeypatch.setattr(polling, "REST_MAX_S", 0.5)
    process = Process("dumps", hive=pipeline.address, analysis="plan")
    events = Events(
        Settings(lookups=Lookups(types={"dumps": ("dumps",)}, processes={"dumps": process})), jobs, lockd_client
    )
    serve(events)
    return events


def submit(events: Events, genome: str, release: int = 1) -> EventJob:
    return progress.submit(events, "dumps", genome, release=release, coverage=236 / 255)


def submit_others(events: Events) -> list[EventJob]:
    return [submit(events, genome) for genome in ("mouse", "zebrafish")]


def says(events: Events, job: EventJob, words: str) -> str:
    return progress.says(events, job, words, PATIENCE_S)


def check_success(events: Events, pipeline: Pipeline, *submitted: EventJob) -> None:
    """Waits for jobs to succeed, and checks that each of their eHive jobs has run to its end exactly once."""
    for job in submitted:
        says(events, job, "dumps has succeeded")
        build = "{genome}-{release}".format_map(job.event or {})
        assert progress.is_now(events, job, State.COMPLETE).output == {"published": build}
        ended = [line for line in pipeline.journal() if line.startswith(f"end {build}.")]
        assert sorted(ended) == sorted(f"end {build}.{step}" for step in STEPS)


def wheat_runs(pipeline: Pipeline) -> list[str]:
    """Returns the builds of wheat in the order in which they ran. One that overlapped with another appears twice."""
    builds = (line.split()[1].partition(".")[0] for line in pipeline.journal() if "wheat" in line)
    return [build for build, _ in itertools.groupby(builds)]


def test_retry_repeats_only_the_failed_job_and_unblocks_the_pipeline(events, pipeline):
    pipeline.create()
    fault = pipeline.mark("wheat-1.dump.2.fail")
    wheat = submit(events, "wheat")
    others = [submit(events, "wheat", 2), *submit_others(events)]
    pipeline.start_beekeeper()
    assert "no space left for wheat-1.dump.2" in says(events, wheat, "Some have failed, so retry their events")
    eventually(lambda: alerts(events.jobs, wheat))
    fault.unlink()
    events.retry(wheat.process, wheat.id)
    check_success(events, pipeline, wheat, *others)
    assert wheat_runs(pipeline) == ["wheat-1", "wheat-2"]


def test_recommended_commands_let_other_events_pass_a_failure_that_is_never_retried(events, pipeline):
    pipeline.create()
    pipeline.mark("wheat-1.dump.2.fail")
    wheat = submit(events, "wheat")
    following = submit(events, "wheat", 2)
    others = submit_others(events)
    pipeline.start_beekeeper()
    advice = says(events, following, "Some have failed")
    pipeline.follow_advice(advice, "-SET")
    pipeline.follow_advice(advice, "-sync")
    check_success(events, pipeline, following, *others)
    assert events.get(wheat.process, wheat.id).state is State.FAILED
    assert "start wheat-1.publish.0" not in pipeline.journal()
    assert wheat_runs(pipeline) == ["wheat-1", "wheat-2"]


def test_time_limit_holds_up_only_the_same_genome_and_a_retry_records_the_success(events, pipeline):
    pipeline.create()
    hold = pipeline.mark("wheat-1.publish.0.hold")
    define(events, "dumps", time_limit=1)
    wheat = submit(events, "wheat")
    eventually(lambda: alerts(events.jobs, wheat))
    define(events, "dumps", time_limit=None)
    following = submit(events, "wheat", 2)
    others = submit_others(events)
    pipeline.start_beekeeper()
    check_success(events, pipeline, *others)
    assert "exceeded its time limit" in says(events, following, "of publish on worker")
    assert wheat_runs(pipeline) == ["wheat-1"]
    hold.unlink()
    check_success(events, pipeline, following)
    assert events.get(wheat.process, wheat.id).state is State.FAILED
    events.retry(wheat.process, wheat.id, out_of_order=True)
    check_success(events, pipeline, wheat)
    assert wheat_runs(pipeline) == ["wheat-1", "wheat-2"]


def test_cancellation_removes_an_unclaimed_job_and_names_the_remaining_jobs_of_a_started_one(events, pipeline):
    pipeline.create()
    unclaimed, started, queued = (submit(events, "wheat", release) for release in (1, 2, 3))
    says(events, unclaimed, "is submitted in eHive")
    for job in (queued, unclaimed):
        events.cancel(job.process, job.id)
    says(events, started, "is submitted in eHive")
    others = submit_others(events)
    pipeline.run("runWorker.pl", "-job_id", started.id)
    with pytest.raises(AlreadyRunning, match=r"Ready in eHive: job \d+ of dump, job \d+ of dump\.") as refusal:
        events.cancel(started.process, started.id)
    pipeline.follow_advice(str(refusal.value), "-run")
    for part in (1, 2):
        pipeline.wait_for(f"end wheat-2.dump.{part}")
    events.retry(queued.process, queued.id)
    pipeline.start_beekeeper()
    check_success(events, pipeline, started, queued, *others)
    assert wheat_runs(pipeline) == ["wheat-2", "wheat-3"]


def test_job_of_a_killed_worker_runs_again_and_the_recommended_command_ends_it(events, pipeline):
    pipeline.create()
    hold = pipeline.mark("wheat-1.publish.0.hold")
    wheat = submit(events, "wheat")
    others = submit_others(events)
    pipeline.start_beekeeper()
    pipeline.wait_for("start wheat-1.publish.0")
    (worker,) = pipeline.execute(
        "SELECT process_id FROM job JOIN role USING (role_id) JOIN worker USING (worker_id)"
        " WHERE job.status = 'RUN' AND input_id LIKE '%wheat%'"
    )
    os.kill(int(worker.process_id), signal.SIGKILL)
    pipeline.wait_for("start wheat-1.publish.0", times=2)
    check_success(events, pipeline, *others)
    with pytest.raises(AlreadyRunning, match="Running in eHive") as refusal:
        events.cancel(wheat.process, wheat.id)
    pipeline.follow_advice(str(refusal.value), "-killworker")
    assert "The worker died" in says(events, wheat, "Event failed")
    hold.unlink()
    events.retry(wheat.process, wheat.id)
    check_success(events, pipeline, wheat)


def test_recommended_command_releases_a_funnel_whose_semaphore_has_a_wrong_count(events, pipeline):
    pipeline.create()
    define(events, "dumps", time_limit=1)
    wheat = submit(events, "wheat")
    says(events, wheat, "time limit")
    pipeline.run("runWorker.pl", "-job_id", wheat.id)
    # A worker that dies just after it has finished a job leaves this count behind.
    pipeline.execute("UPDATE semaphore SET local_jobs_counter = local_jobs_counter + 1 WHERE local_jobs_counter > 0")
    pipeline.start_beekeeper()
    pipeline.follow_advice(says(events, wheat, "Waiting for a semaphore"), "-balance_semaphores")
    says(events, wheat, "eHive has since finished")


def test_recommended_commands_resume_a_stopped_analysis(events, pipeline):
    pipeline.create()
    stops = {"is_excluded": 1, "analysis_capacity": 0, "hive_capacity": 0}
    pipeline.run("tweak_pipeline.pl", *(f"-SET=analysis[dump].{name}={value}" for name, value in stops.items()))
    wheat = submit(events, "wheat")
    says(events, wheat, "in eHive")
    pipeline.run("runWorker.pl", "-job_id", wheat.id)
    message = says(events, wheat, "dump gets no workers")
    for name, value in stops.items():
        pipeline.follow_advice(message, f"'analysis[dump].{name}={1 - value}'")
    pipeline.start_beekeeper()
    check_success(events, pipeline, wheat)


def test_queued_events_do_not_deadlock_a_pipeline_that_waits_for_its_first_analysis(events, pipeline):
    pipeline.create(compress_waits_for="plan dump")
    submitted = [submit(events, "wheat"), submit(events, "wheat", 2), *submit_others(events)]
    pipeline.start_beekeeper()
    check_success(events, pipeline, *submitted)
    assert wheat_runs(pipeline) == ["wheat-1", "wheat-2"]


def test_repeated_event_fails_until_the_recommended_command_lets_ehive_run_its_jobs_again(events, pipeline):
    pipeline.create()
    pipeline.start_beekeeper()
    check_success(events, pipeline, submit(events, "wheat"))
    repeated = submit(events, "wheat")
    pipeline.follow_advice(says(events, repeated, "eHive did not run some of its jobs"), "-SET")
    says(events, submit(events, "wheat"), "dumps has succeeded")
    assert pipeline.journal().count("end wheat-1.compress.1") == 2


def test_event_fails_if_its_failed_job_is_forgiven(events, pipeline):
    pipeline.create()
    pipeline.mark("wheat-1.plan.0.fail")
    wheat = submit(events, "wheat")
    pipeline.start_beekeeper()
    says(events, wheat, "Event failed")
    pipeline.run("beekeeper.pl", "-forgive_failed_jobs", "-analyses_pattern", "plan")
    events.retry(wheat.process, wheat.id)
    says(events, wheat, "marked 1 of its eHive jobs as done by hand")


@pytest.fixture
def hand_over(tmp_path, lockd_client) -> Iterator[Callable[[int], Address]]:
    """Yields a function that hands over a database with this many genes, and returns its target."""
    (tmp_path / "handovers").mkdir()
    handovers = Service(tmp_path / "handovers", lockd_client)

    def run(genes: int) -> Address:
        handovers.submit(handovers.source(genes), f"h{genes}")
        run_job(handovers.jobs, lockd_client, handover.build_workflow(handovers.settings), f"h{genes}")
        return handovers.target

    with closing(handovers.jobs.database):
        yield run


def start_dump(events: Events, pipeline: Pipeline, database: Address) -> EventJob:
    """Starts a dump of wheat, and waits until its first part has read the database."""
    pipeline.create()
    pipeline.run("tweak_pipeline.pl", "-SET", "pipeline.hive_use_param_stack=1")
    wheat = progress.submit(events, "dumps", "wheat", release=1, database_uri=database.uri)
    pipeline.start_beekeeper()
    pipeline.wait_for("end wheat-1.dump.1")
    return wheat


def dumped_genes(pipeline: Pipeline) -> list[int]:
    return [int((pipeline.folder / f"wheat-1.dump.{part}.genes").read_text()) for part in (1, 2)]


def test_job_that_a_correction_overlaps_fails_once_and_its_retry_is_consistent(events, pipeline, hand_over):
    hold = pipeline.mark("wheat-1.dump.2.hold")
    wheat = start_dump(events, pipeline, hand_over(3))
    hand_over(4)
    says(events, wheat, "The job will fail when dumps ends")
    hold.unlink()
    says(events, wheat, "Event failed: handover:h4 replaced")
    assert dumped_genes(pipeline) == [3, 4]
    assert pipeline.journal().count("start wheat-1.plan.0") == 1
    events.retry(wheat.process, wheat.id)
    says(events, wheat, "dumps has succeeded")
    assert dumped_genes(pipeline) == [4, 4]
    assert events.get(wheat.process, wheat.id).output == {"published": "wheat-1"}
    assert len(alerts(events.jobs, wheat)) == 1


def test_retry_after_a_correction_discards_the_failed_run_that_blocks_the_pipeline(events, pipeline, hand_over):
    fault = pipeline.mark("wheat-1.dump.2.fail")
    wheat = start_dump(events, pipeline, hand_over(3))
    says(events, wheat, "Some have failed, so retry their events")
    hand_over(4)
    fault.unlink()
    events.retry(wheat.process, wheat.id)
    says(events, wheat, "dumps has succeeded")
    pipeline.run("beekeeper.pl", "-balance_semaphores")
    assert pipeline.execute("SELECT job_id FROM job WHERE status <> 'DONE'") == []
    assert dumped_genes(pipeline) == [4, 4]
    assert pipeline.journal().count("start wheat-1.publish.0") == 1


def test_stand_in_has_only_ehives_columns_and_derives_the_same_statuses(pipeline, hive):
    pipeline.create()
    assert columns_of(hive.address) <= columns_of(pipeline.address)
    query = "SELECT status FROM analysis_stats ORDER BY analysis_id"
    for status in ("SEMAPHORED", "READY", "FAILED", "DONE"):
        pipeline.execute("DELETE FROM job")
        rows = f"(2, 'one', 'DONE'), (2, 'other', '{status}'), (3, 'one', 'READY')"
        pipeline.execute(f"INSERT INTO job (analysis_id, input_id, status) VALUES {rows}")
        pipeline.run("beekeeper.pl", "-sync")
        real = pipeline.execute(query)
        with connected(pipeline.address, write=True) as connection:
            hives.sync(connection)
        assert pipeline.execute(query) == real


def columns_of(address: Address) -> set[str]:
    """Returns the columns of a pipeline, except those of the optional table job_progress."""
    with connected(address) as connection:
        schema = inspect(connection)
        tables = set(schema.get_table_names()) - {"job_progress"}
        return {f"{table}.{column['name']}" for table in tables for column in schema.get_columns(table)}
