"""Tests dry runs, retries and cancellations through the CLI, the Python client and Ensembl's REST paths."""

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import httpx
import pytest

from lockd.cli import exits
from lockd.workflows import handover
from lockd.workflows.databases import Address, metadata
from lockd.workflows.jobs import Job, State, WorkerPool
from lockd.workflows.serving.main import handover_service
from lockd.workflows.settings import CommonSettings
from lockd.workflows.steps import Failed
from lockd_client import LockdClient
from lockd_client.handover import Conflict, HandoverClient
from tests.cli.handovers import WHO, run
from tests.support.eventually import eventually
from tests.workflows.handover import samples
from tests.workflows.serving.service import Service, started

pytestmark = pytest.mark.slow

OLD, NEW = "mus_musculus_core_100_38", "mus_musculus_core_100_39"
CHECK = {"name": "Genes", "expects": "there are genes", "value": "SELECT COUNT(*) FROM gene", "at_least": 1}


class Site:
    def __init__(self, folder: Path, service: Service) -> None:
        self.folder, self.service = folder, service
        self.url = f"http://127.0.0.1:{service.server.http_port}"
        self.client = HandoverClient(self.url)

    def spec(self, name: str = NEW, genes: int = 3) -> dict[str, str]:
        source = samples.sqlite(self.folder / f"{name}.db", genes=genes)
        return {"src_uri": source.uri, "contact": "ann@example.org", "comment": "new"}

    def target(self, name: str = NEW) -> Address:
        return Address.of(f"sqlite:///{self.folder}/staging/{name}.db")

    def reaches(self, token: str, state: State) -> Job:
        eventually(lambda: self.service.jobs.get("handover", token).state is state)
        return self.service.jobs.get("handover", token)

    def messages(self, token: str) -> str:
        return "\n".join(report.message for report in self.service.jobs.reports("handover", token))

    def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        return httpx.request(method, self.url + path, timeout=60, trust_env=False, **options)


@pytest.fixture
def site(tmp_path: Path, lockd_client: LockdClient, prompt_workers: None) -> Iterator[Site]:
    (tmp_path / "staging").mkdir()
    (tmp_path / "checks.yml").write_text(json.dumps([CHECK]))
    values = {"staging_uri": f"sqlite:///{tmp_path}/staging/", "dc_uri": f"{tmp_path}/checks.yml"}
    settings = handover.Settings.of(values, tmp_path)
    with started(tmp_path, make=handover_service(settings)) as service:
        workers = WorkerPool(
            service.jobs,
            handover.build_workflow(settings),
            CommonSettings(jobs_uri=""),
            prepare_report=lambda _, report: report,
        )
        workers.start()
        yield Site(tmp_path, service)
        assert workers.stop()


def test_a_dry_run_predicts_the_handover_and_changes_nothing(site: Site) -> None:
    site.reaches(site.client.submit_handover(site.spec(OLD)), State.SUCCEEDED)
    spec = site.spec()
    forecast = site.client.dry_run_handover(spec)
    assert forecast == {
        "src_uri": spec["src_uri"],
        "tgt_uri": site.target().uri,
        "creates": [site.target().uri],
        "replaces": [],
        "drops": [site.target(OLD).uri],
        "problems": [],
        "notes": ["Datachecks passed"],
    }
    assert site.request("POST", "/jobs", json={**spec, "dry_run": True}).json() == forecast

    without_genes = site.spec(OLD, genes=0)["src_uri"]
    samples.execute(site.folder / f"{OLD}.db", "CREATE TABLE dna AS SELECT 'ACGT' AS sequence")
    failing = run(site.service, "submit", without_genes, *WHO, "--dry-run")
    assert failing.exit_code == exits.ANSWER_IS_NO
    assert f"Would replace  {site.target(OLD)}\nWould drop     nothing\n" in failing.stdout
    assert "Genes expects that there are genes" in failing.stdout
    assert len(site.client.list_handovers()) == 1
    assert [path.stem for path in (site.folder / "staging").iterdir()] == [OLD]

    site.reaches(site.client.submit_handover(spec), State.SUCCEEDED)
    assert [path.stem for path in (site.folder / "staging").iterdir()] == [NEW]


def test_drop_unreadable_reaches_the_job_from_every_interface(site: Site) -> None:
    spec = site.spec()
    (site.folder / "list.txt").write_text(spec["src_uri"])
    tokens = [
        site.client.submit_handover({**spec, "drop_unreadable": True}),
        site.request("POST", "/v1/handovers", json={**spec, "dropUnreadable": True}).json()["handover"]["token"],
        run(site.service, "submit", spec["src_uri"], *WHO, "--drop-unreadable").stdout.strip(),
        run(site.service, "bulk", str(site.folder / "list.txt"), *WHO, "--drop-unreadable").stdout.split()[1],
        site.client.submit_handover(spec),
    ]
    found = [site.reaches(token, State.SUCCEEDED).spec.get("drop_unreadable") for token in tokens]
    assert found == [True, True, True, True, None]
    refused = site.request("POST", "/jobs", json={**spec, "drop_unreadable": "yes"})
    assert refused.status_code == 400
    assert "drop_unreadable must be true or false" in refused.text


def test_handover_without_enough_disk_space_fails_before_the_datachecks(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _folder: SimpleNamespace(free=1))
    (problem,) = site.client.dry_run_handover(site.spec())["problems"]
    assert "has only 1 bytes free" in problem
    token = site.client.submit_handover(site.spec())
    assert "has only 1 bytes free" in site.reaches(token, State.FAILED).message
    assert "Datachecks passed" not in site.messages(token)


def test_a_retry_never_skips_datachecks_that_have_not_passed(site: Site) -> None:
    token = site.client.submit_handover(site.spec(genes=0))
    site.reaches(token, State.FAILED)
    restarted = site.request("GET", "/jobs/restart", params={"handover_token": token, "task_name": "metadata"}).json()
    assert (restarted["status"], restarted["error"], restarted["spec"]["handover_token"]) == (True, "", token)
    site.reaches(token, State.FAILED)
    assert site.messages(token).count("datachecks found problems") == 2

    site.spec(genes=5)
    followed = run(site.service, "retry", NEW, "--follow")
    assert followed.exit_code == 0, followed.stdout
    assert "problems" not in followed.stdout
    assert samples.genes(site.target()) == 5
    assert site.client.retrieve_handover(token)[0]["message"].startswith("Handover successful")
    for call in (site.client.retry_handover, site.client.cancel_handover):
        with pytest.raises(Conflict, match="succeeded"):
            call(token)
    assert site.request("GET", f"/jobs/stop/{token}").json()["status"] is False


@pytest.mark.parametrize(
    ("genes", "state", "checks"), [(3, State.SUCCEEDED, 1), (0, State.FAILED, 1), (4, State.SUCCEEDED, 2)]
)
def test_retrying_a_rolled_back_handover_copies_the_database_again(
    site: Site, monkeypatch: pytest.MonkeyPatch, genes: int, state: State, checks: int
) -> None:
    def fail(*_arguments: object, **_options: object) -> None:
        raise Failed("the metadata store is full")

    samples.sqlite(Path(site.target().path), genes=1)
    with monkeypatch.context() as patch:
        patch.setattr(metadata, "load", fail)
        token = site.client.submit_handover(site.spec(genes=3))
        site.reaches(token, State.FAILED)
    assert samples.genes(site.target()) == 1
    if genes != 3:
        site.spec(genes=genes)
    for _ in range(2):  # the second call is a retry after a lost response
        assert site.request("POST", f"/v1/handovers/{token}/retry", json={"requestId": "a"}).status_code == 200
    site.reaches(token, state)
    assert samples.genes(site.target()) == (genes or 1)
    assert site.messages(token).count("Datachecks passed") == checks


def test_old_handover_names_its_successor_and_claims_nothing_about_its_target(site: Site) -> None:
    spec = site.spec(OLD)  # Creating the source again would take it away from the first handover.
    tokens = [site.client.submit_handover(spec) for _ in range(2)]
    site.reaches(tokens[1], State.SUCCEEDED)
    assert site.request("GET", f"/v1/handovers/{tokens[0]}").json()["successor"] == {"token": tokens[1], "database": ""}
    assert not site.request("GET", f"/v1/handovers/{tokens[1]}").json().get("successor")
    newest = site.reaches(site.client.submit_handover(site.spec(NEW)), State.SUCCEEDED).id
    assert f"handover {newest} has since handed over {NEW}" in run(site.service, "get", tokens[1]).stdout
    assert run(site.service, "list").stdout.count("the target got the new content") == 3
    deleted = site.request("DELETE", f"/v1/handovers/{tokens[1]}").json()
    assert deleted["message"] == f"It had succeeded, and its copy to {site.target(OLD)} is not rolled back."


def test_failed_handover_is_listed_without_its_uri_and_cannot_be_retried_once_it_is_superseded(site: Site) -> None:
    token = site.reaches(site.client.submit_handover(site.spec(OLD, genes=0)), State.FAILED).id
    assert " datachecks found problems in the source: Genes expects" in run(site.service, "list").stdout
    site.reaches(site.client.submit_handover(site.spec("danio_rerio_core_100_11")), State.SUCCEEDED)
    assert not site.request("GET", f"/v1/handovers/{token}").json()["cannotRetry"]
    site.reaches(site.client.submit_handover(site.spec(NEW)), State.SUCCEEDED)
    (site.folder / f"{OLD}.db").write_text("A request must not open the source, whose server may hang.")
    assert f"has since handed over {NEW}" in site.request("GET", f"/v1/handovers/{token}").json()["cannotRetry"]
    with pytest.raises(Conflict, match=f"has since handed over {NEW}"):
        site.client.retry_handover(token)


def test_a_cancelled_handover_is_kept_and_can_be_restarted(site: Site, lockd_client: LockdClient) -> None:
    with lockd_client.lock(site.target().resource):
        token = site.client.submit_handover(site.spec())
        site.reaches(token, State.WAITING)
        path = f"/jobs/stop/{token}"
        assert site.request("GET", path, headers={"Sec-Fetch-Site": "cross-site"}).status_code == 403
        assert site.request("HEAD", path).status_code == 400
        assert run(site.service, "cancel", token, "--follow").exit_code == 0
        assert site.request("GET", path).json()["status"] is True
        assert site.client.handover_summary_email(site.client.list_handovers(), "ann@example.org") == {NEW: "failed"}

        site.client.retry_handover(token)
        site.reaches(token, State.WAITING)
        query = {"handover_token": token, "task_name": "datacheck"}
        assert site.request("GET", "/jobs/restart", params=query).json()["status"] is True
    site.reaches(token, State.SUCCEEDED)
    assert site.messages(token).count("Datachecks passed") == 2


def test_handover_id_can_be_reused_only_for_the_same_handover(site: Site) -> None:
    spec = {**site.spec(), "token": "friday"}
    for target in ("", f"sqlite:///{site.folder}/staging/", site.target().uri):
        assert site.client.submit_handover({**spec, "tgt_uri": target}) == "friday"
    with pytest.raises(Conflict):
        site.client.submit_handover({**spec, "tgt_uri": site.target("other").uri})


def test_handover_request_field_of_the_wrong_type_is_refused_and_reported(site: Site) -> None:
    values: list[object] = [0, False, [], {}, 7]
    for value in values:
        answer = site.request("POST", "/handovers", json={**site.spec(), "tgt_uri": value})
        assert (answer.status_code, answer.json()["error"]) == (400, "tgt_uri must be a string")
    assert site.service.rejected == ["tgt_uri must be a string"] * 5
    assert site.request("POST", "/v1/handovers", json={**site.spec(), "comment": 7}).status_code == 400
    assert "comment" in site.service.rejected[5]
    assert site.client.list_handovers() == []


def test_dry_run_of_the_client_passes_on_the_fields_that_a_submission_uses(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    dry_run = Mock(wraps=handover.dry_run)
    monkeypatch.setattr(handover, "dry_run", dry_run)
    request = {**site.spec(), "drop_unreadable": True, "tgtUri": site.target(OLD).uri, "unknown": "ignored"}
    site.client.dry_run_handover(request)
    _, spec, _ = dry_run.call_args.args
    assert spec["drop_unreadable"]
    assert spec == site.reaches(site.client.submit_handover(request), State.SUCCEEDED).spec
