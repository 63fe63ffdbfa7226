"""Tests handovers of MariaDB databases through fakes of Ensembl's services, which must get the usual requests."""

import json
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address, metadata
from lockd.workflows.handover import Settings, check
from lockd.workflows.handover.steps.drop_superseded import drop_superseded
from lockd.workflows.steps import Failed, Stopped, TryAgain
from tests.workflows.databases.rich import rows
from tests.workflows.handover.ensembl import Ensembl, Job, serving
from tests.workflows.handover.samples import make
from tests.workflows.handover.small_run import SmallRun

SOURCE, TARGET, FORMER = "homo_sapiens_core_100_38", "staged", "homo_sapiens_core_100_36"


def genes(address: Address) -> int:
    return len(rows(address, "SELECT * FROM gene"))


class Services:
    """The four fake services, and a server with a source and a target that already has content."""

    def __init__(self, server: Address, client, folder) -> None:
        self.server = server
        self._before = self._made()
        self.client = client
        self.folder = folder
        self.source = make(server.with_name(SOURCE), genes=3)
        self.target = make(server.with_name(TARGET), genes=1)
        self.datachecks, self.copies, self.metadata, self.events = Ensembl(), Ensembl("job_id"), Ensembl(), Ensembl()
        self.datachecks.states = [{"status": "running"}, {"status": "complete", "output": {"failed_total": 0}}]
        self.copies.states = [{"overall_status": "Scheduled"}, {"overall_status": "Complete"}]
        self.copies.shape = lambda body: body
        self.copies.on_post = lambda body: make(server.with_name(body["tgt_db_name"]), genes=3)
        self.events.others["/events"] = ["new_genebuild"]

    @property
    def settings(self) -> Settings:
        return Settings.of(
            {
                "dc_uri": f"{self.datachecks.url}/",
                "copy_uri": f"{self.copies.url}/api/dbcopy/requestjob",
                "meta_uri": f"{self.metadata.url}/",
                "event_uri": f"{self.events.url}/",
                "production_email": "prod@example.org",
                "retry_wait": "0.1",
            },
            self.folder,
        )

    def run(self) -> SmallRun:
        given = {"src_uri": self.source.uri, "tgt_uri": self.target.uri, "contact": "ada@example.org", "comment": "new"}
        return SmallRun(self.client, check(self.settings, given).spec)

    def work(self, run: SmallRun) -> None:
        run.work(self.settings)

    def fails(self, run: SmallRun) -> str:
        """Runs a handover that must fail, rolls it back as the engine would, and returns the reason."""
        with pytest.raises(Failed) as failure:
            self.work(run)
        run.roll_back(self.settings)
        run.die()
        return str(failure.value)

    def left(self) -> list[str]:
        """Returns the working databases that were left behind beside the target."""
        return sorted(self._made() - self._before)

    def _made(self) -> set[str]:
        return {str(name) for (name,) in rows(self.server, "SHOW DATABASES LIKE '%%lockd%%'")}


@pytest.fixture
def services(mariadb, lockd_client, tmp_path) -> Iterator[Services]:
    services = Services(mariadb, lockd_client, tmp_path)
    with ExitStack() as stack:
        stack.enter_context(serving(services.copies, "/api/dbcopy/requestjob"))
        for service in (services.datachecks, services.metadata, services.events):
            stack.enter_context(serving(service))
        yield services
    assert list(lockd_client.list()) == []
    assert services.left() == []


def of_metadata(*events: Job) -> list[Job]:
    return [{"status": "incomplete"}, {"status": "complete", "output": {"events": list(events)}}]


def test_handover_calls_each_ensembl_service_in_the_format_of_that_services_own_client(services):
    former = make(services.server.with_name(FORMER), genes=1)
    details = json.dumps({"current_database_list": [FORMER, "mysql", "mus_musculus_core_100_38"]})
    services.metadata.states = of_metadata(
        {"type": "new_genebuild", "genome": "homo_sapiens", "details": details},
        {"type": "new_variation", "genome": "homo_sapiens", "details": "{}"},
    )
    run = services.run()
    services.work(run)
    place = services.server.safe_uri
    assert services.datachecks.posted == [
        {
            "server_url": place,
            "dbname": SOURCE,
            "species": None,
            "division": None,
            "db_type": "core",
            "datacheck_names": [],
            "datacheck_groups": ["core"],
            "datacheck_types": ["critical"],
            "email": None,
            "tag": "job-1",
            "target_url": place,
        }
    ]
    [copy] = services.copies.posted
    host = f"127.0.0.1:{services.server.port}"
    assert copy == {
        "src_host": host,
        "src_incl_db": SOURCE,
        "src_skip_db": None,
        "src_incl_tables": None,
        "src_skip_tables": None,
        "tgt_host": host,
        "tgt_db_name": databases.scratch(services.target, "job-1").name,
        "skip_optimize": False,
        "wipe_target": True,
        "convert_innodb": False,
        "email_list": "prod@example.org",
        "user": "ensprod",
    }
    assert services.metadata.posted == [
        {
            "database_uri": services.target.safe_uri,
            "e_release": None,
            "eg_release": None,
            "release_date": None,
            "current_release": None,
            "email": "ada@example.org",
            "comment": "new (handover job-1)",
            "source": "Handover",
        }
    ]
    event = {"type": "new_genebuild", "genome": "homo_sapiens", "event_id": "job-1-0", "contact": "ada@example.org"}
    assert services.events.posted == [{**event, "database_uri": services.target.safe_uri}]
    assert genes(services.target) == 3
    assert databases.exists(former)
    assert f"Kept {former}: this service's records do not show that {TARGET} supersedes it" in run.messages
    assert run.messages[-1] == (
        f"Handover successful: {services.target} got the new content; 1 event sent (new_genebuild)"
    )
    assert not any(services.server.password in message for message in run.messages)


def test_failed_datachecks_fail_the_handover(services):
    services.datachecks.states = [{"status": "failed", "output": {"failed_total": 2}}]
    assert services.fails(services.run()) == (
        f"datachecks found problems in {services.source}; "
        f"the results are at {services.datachecks.url}/download_datacheck_outputs/1"
    )
    assert genes(services.target) == 1


def test_datacheck_run_error_fails_the_handover(services):
    services.datachecks.states = [{"status": "dc-run-error"}]
    assert services.fails(services.run()) == (
        f"datachecks did not finish (dc-run-error): {services.datachecks.url}/jobs/1"
    )


def test_failed_copy_leaves_the_target_unchanged(services):
    services.copies.states = [{"overall_status": "Failed", "detailed_status": {"status": "Error: disk full"}}]
    reason = services.fails(services.run())
    assert reason.startswith(f"the copy service could not copy {services.source}: Error: disk full; see http://")
    assert genes(services.target) == 1


def test_failed_metadata_load_leaves_the_target_unchanged(services):
    services.metadata.states = [{"status": "failed"}]
    why = f"cannot connect to {services.target.uri}"
    services.metadata.others["/jobs/1?format=failures"] = {"msg": why}
    assert services.fails(services.run()) == (
        f"metadata of {services.target} could not be loaded: "
        f"cannot connect to {services.target.uri.replace(services.server.password, '***')}; "
        f"see {services.metadata.url}/jobs/1?format=failures"
    )
    assert genes(services.target) == 1


def test_handover_asks_the_remote_copy_service_again_if_tables_are_missing(services):
    services.metadata.states = of_metadata()
    run = services.run()
    services.copies.on_post = lambda body: None
    with pytest.raises(TryAgain, match="lacks 2 tables, such as gene; copying again"):
        services.work(run)
    services.copies.on_post = lambda body: make(services.server.with_name(body["tgt_db_name"]), genes=3)
    services.work(run)
    assert len(services.copies.posted) == 2
    assert genes(services.target) == 3


def test_handover_fails_if_the_remote_copy_service_omits_table_rows(services):
    services.copies.on_post = lambda body: make(services.server.with_name(body["tgt_db_name"]), genes=2)
    assert services.fails(services.run()).endswith("differs from it: table gene has 2 rows instead of 3")
    assert genes(services.target) == 1


def test_handover_fails_after_three_incomplete_copies_by_the_remote_copy_service(services):
    run = services.run()
    services.copies.on_post = lambda body: None
    for _ in range(2):
        with pytest.raises(TryAgain):
            services.work(run)
    assert services.fails(run).endswith("lacks 2 tables, such as gene")


def test_handover_rollback_waits_for_a_running_database_copy_to_finish(services):
    """A job in the copy service cannot be stopped, so the rollback has to wait for it."""
    services.copies.states = [{"overall_status": "Running"}]
    run = services.run()

    def stop() -> None:
        if services.copies.posted and run.pauses:
            raise Stopped("the job was deleted")

    run.at = stop
    with pytest.raises(Stopped):
        services.work(run)
    run.at = lambda: None
    asked = len(services.copies.asked)
    services.copies.states += [{"overall_status": "Running"}, {"overall_status": "Complete"}]
    run.roll_back(services.settings)
    run.die()
    assert len(services.copies.asked) >= asked + 2
    assert genes(services.target) == 1


def test_handover_keeps_the_copied_database_if_the_event_service_refuses_its_event(services):
    services.metadata.states = of_metadata({"type": "new_genebuild", "genome": "homo_sapiens"})
    run = services.run()
    services.events.errors = [(404, ""), (400, '{"error": "unknown genome"}')]
    reason = services.fails(run)
    assert reason.startswith(
        f"{services.target} got the new content, but its event new_genebuild of homo_sapiens was not sent: the event"
    )
    assert reason.endswith("/jobs answered 400: unknown genome")
    assert genes(services.target) == 3


def test_handover_drops_an_earlier_handovers_database_that_the_metadata_service_superseded(services):
    former, new = "danio_rerio_core_100_10", "danio_rerio_core_100_11"
    store = services.settings.metadata_store
    metadata.load(store, make(services.server.with_name(former), genes=1), token="earlier", release=100)
    metadata.load(store, make(services.server.with_name(new), genes=1), token="job-1", release=100)
    spec = {**services.run().spec, "tgt_uri": services.server.with_name(new).uri}
    run = SmallRun(services.client, spec)
    run.remember(superseded=[former])
    drop_superseded(services.settings, run)
    assert not databases.exists(services.server.with_name(former))


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ({"status": "incomplete", "progress": {"failed": 1, "inprogress": 0}}, "their pipeline has failed"),
        ({"status": "incomplete", "progress": {"failed": 1, "inprogress": 1}}, "their pipeline has failed"),
        ({"status": "incomplete", "progress": {"failed": 0, "inprogress": 0}}, "their pipeline has failed"),
        ({"status": "failed", "output": {"failed_total": "0", "passed_total": "0"}}, "ran no datachecks"),
    ],
)
def test_a_datacheck_job_without_a_result_fails_the_handover(services, job, reason):
    services.datachecks.states = [job]
    services.datachecks.others["/jobs?job_id=1"] = [{"id": 1, "status": "failed"}]
    assert reason in services.fails(services.run())


def test_dead_datacheck_fails_the_handover_although_its_funnels_count_as_in_progress(services):
    job = {"id": 1, "status": "incomplete", "progress": {"completed": 4, "failed": 1, "inprogress": 2}}
    services.datachecks.states = [job]
    services.datachecks.others["/jobs?job_id=1"] = [job]
    run = services.run()
    run.at = lambda: run.pauses and pytest.fail("the handover keeps polling")
    assert "their pipeline has failed" in services.fails(run)


def test_handover_cancelled_during_a_successful_metadata_load_keeps_the_new_target_database(services):
    services.metadata.states = of_metadata()
    run = services.run()

    def stop() -> None:
        if services.metadata.asked:
            raise Stopped("the job was cancelled")

    run.at = stop
    with pytest.raises(Stopped):
        services.work(run)
    run.at = lambda: None
    run.roll_back(services.settings)
    run.die()
    assert genes(services.target) == 3
    assert run.messages[-1] == f"The copy to {services.target} is not rolled back, because its metadata were loaded."


def test_metadata_service_gets_only_text_that_it_can_read_back(services):
    run = services.run()
    run.spec |= {"comment": "Montréal\n魚 C:\\new #12 #name# #expr(1)expr#", "contact": "zoë@example.org"}
    services.work(run)
    (sent,) = services.metadata.posted
    assert sent["comment"] == "Montreal ? C:?new #12 ?name# ?expr(1)expr# (handover job-1)"
    assert sent["email"] == "zo?@example.org"


def test_message_shows_the_progress_of_ensembls_services(services):
    progress = {"completed": 4, "total": "7", "inprogress": 3}
    services.datachecks.states.insert(0, {"status": "incomplete", "progress": progress})
    services.copies.states.insert(0, {"overall_status": "Running", "detailed_status": {"progress": "50.0%"}})
    run = services.run()
    services.work(run)
    expected = [
        "Running datachecks: 4 of 7 jobs",
        f"Waiting for the datacheck service, job 1: {services.datachecks.url}/jobs/1",
        "Waiting for the copy service: 50.0% complete",
        "Verifying the copy: 0 of 2 tables",
    ]
    assert list(dict.fromkeys(status for status in run.statuses if status in expected)) == expected
