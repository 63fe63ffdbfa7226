"""Tests the event service's gRPC API, and its implementation of Ensembl's REST API."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from lockd.serving.http.openapi.document import document
from lockd.workflows.event import Events
from lockd.workflows.jobs import Level
from lockd.workflows.jobs.store import add_report
from lockd.workflows.serving.health import ServiceHealth
from lockd.workflows.serving.main import event_service
from lockd.workflows.serving.rest_events import API
from lockd.workflows.steps import Failed
from lockd_client.proto import event_pb2 as pb
from tests.gateway.openapi import references
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.event.hives import Hive
from tests.workflows.serving.service import Service, serving

pytestmark = pytest.mark.slow

EVENT = {"type": "new_assembly", "genome": "homo_sapiens", "event_id": 17, "score": 0.5}


@pytest.fixture
def run(tmp_path: Path, events: Events) -> Callable[[Callable[[Service], Awaitable[None]]], None]:  # noqa: F811
    def go(test: Callable[[Service], Awaitable[None]]) -> None:
        async def serve() -> None:
            async with serving(tmp_path, kind="event", make=event_service(events)) as service:
                await test(service)

        asyncio.run(serve())

    return go


def test_repeated_event_is_said_to_have_existed(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        for body in ({"event": EVENT, "id": "a"}, {"event": EVENT | {"event_id": 1}}):
            answers = [(await service.http.post("/v1/jobs", json=body)).json() for _ in range(2)]
            assert [each["existed"] for each in answers] == [False, True]

    run(test)


def test_jobs_are_found_by_a_part_of_their_genome_and_by_any_uri_of_their_database(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        for genome in ("mus_musculus", "homo_sapiens"):
            event = {"type": "new_assembly", "genome": genome, "database_uri": f"mysql://ro@localhost/{genome}?a=b"}
            (await service.http.post("/jobs", json=event)).raise_for_status()
        for query in ({"genomeContains": "M. musculus"}, {"database": "mysql://127.0.0.1:3306/mus_musculus"}):
            found = (await service.http.get("/v1/jobs", params=query)).json()["jobs"]
            assert {job["event"]["genome"] for job in found} == {"mus_musculus"}
        for query in ({"genomeContains": "mus", "genome": "mus"}, {"database": "mus"}):
            assert (await service.http.get("/v1/jobs", params=query)).status_code == 400

    run(test)


def test_job_that_cannot_be_retried_says_why(run: Callable[..., None], monkeypatch) -> None:
    async def test(service: Service) -> None:
        job = (await service.http.post("/v1/jobs", json={"event": EVENT | {"type": "listed"}})).json()["jobs"][0]
        path = f"/v1/jobs/list/{job['id']}"
        (await service.http.post(f"{path}/cancel", json={})).raise_for_status()
        monkeypatch.setattr(ServiceHealth, "problem", "")
        assert (await service.http.get(path)).json()["job"]["cannotRetry"] == ""
        monkeypatch.setattr("lockd.workflows.event.service.check_runnable", Mock(side_effect=Failed("it is gone")))
        assert (await service.http.get(path)).json()["job"]["cannotRetry"] == "it is gone"

    run(test)


def test_job_comes_with_its_newest_reports_and_a_warning_about_the_rest(run: Callable[..., None], monkeypatch) -> None:
    monkeypatch.setattr("lockd.workflows.serving.events.REPORT_BYTES", 2500)

    async def test(service: Service) -> None:
        job = (await service.http.post("/v1/jobs", json={"event": EVENT})).json()["jobs"][0]
        number = service.jobs.get("event", job["task"]).number
        with service.jobs.database.writing() as connection:
            for letter in "abcd":
                add_report(connection, number, Level.INFO, letter * 1000)
        reports = (await service.http.get(f"/v1/jobs/{job['process']}/{job['id']}")).json()["reports"]
        assert [(each["level"], each["message"][:9]) for each in reports] == [
            ("WARN", "2 earlier"),
            ("INFO", "c" * 9),
            ("INFO", "d" * 9),
        ]

    run(test)


def test_posting_an_event_creates_a_job_for_each_configured_process(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        answer = await service.http.post("/jobs", json=EVENT)
        assert answer.status_code == 200, answer.text
        found = answer.json()
        assert found["event"] == EVENT
        assert [set(each) for each in found["processes"]] == [{"process", "job", "task", "page"}] * 2
        first = found["processes"][0]
        assert found["job_id"] == first["job"]
        path = f"/jobs/{first['process']}/{first['job']}"
        job = (await service.http.get(path)).json()
        assert (job["id"], job["status"], job["input"]["event"]) == (first["job"], "submitted", EVENT)
        assert [each["id"] for each in (await service.http.get(f"/jobs/{first['process']}")).json()] == [job["id"]]
        assert (await service.http.get(f"{path}?format=email&email=a@b.c")).json()["email"] == "a@b.c"
        assert (await service.http.get(f"{path}?format=failures")).json() == {"msg": ""}
        assert (await service.http.delete(f"{path}?kill=1")).json() == {"id": job["id"], "process": first["process"]}
        assert (await service.http.get(path)).status_code == 404
        other = found["processes"][1]
        assert (await service.http.get(f"/jobs/{other['process']}/{other['job']}")).status_code == 200

    run(test)


@pytest.mark.parametrize(
    ("event", "said"),
    [
        ({"genome": "x"}, "type"),
        ({"type": "new_assembly"}, "genome"),
        ({"type": "unheard_of", "genome": "x"}, "unheard_of"),
        ({"type": "half_lost", "genome": "x"}, "no_such"),
    ],
)
def test_rejected_event_gets_status_400_with_the_reason_and_is_reported(
    run: Callable[..., None], event: dict[str, str], said: str
) -> None:
    async def test(service: Service) -> None:
        answer = await service.http.post("/jobs", json=event)
        assert answer.status_code == 400
        assert said in answer.json()["error"]
        assert [said in each for each in service.rejected] == [True]

    run(test)


def test_invalid_requests_get_an_error_status_and_message(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        for path, status in (
            ("/jobs/nobody", 404),
            ("/jobs/nobody/1", 404),
            ("/jobs/dump_dna/1?format=xml", 400),
        ):
            answer = await service.http.get(path)
            assert answer.status_code == status, path
            assert "error" in answer.json(), path
        answer = await service.http.post("/jobs?if_running=perhaps", json=EVENT)
        assert answer.status_code == 400
        answer = await service.http.post("/jobs", json=EVENT | {"event_id": 2**60})
        assert answer.status_code == 400
        assert "2^53" in answer.json()["error"]

    run(test)


def test_event_for_a_genome_with_an_unfinished_job_gets_409_if_the_caller_asks_not_to_queue(
    run: Callable[..., None],
) -> None:
    async def test(service: Service) -> None:
        event = {"type": "new_assembly", "genome": "homo_sapiens"}
        assert (await service.http.post("/v1/jobs", json={"event": event})).status_code == 200
        answer = await service.http.post("/v1/jobs", json={"event": event, "ifRunning": "REFUSE"})
        assert (answer.status_code, answer.json()["reason"]) == (409, "BUSY")

    run(test)


def test_event_service_serves_a_job_at_a_url_made_of_its_process_name_and_job_id(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        event = {"type": "new_assembly", "genome": "homo_sapiens"}
        first, _ = (await service.http.post("/v1/jobs", json={"event": event, "id": "e1"})).json()["jobs"]
        job = (await service.http.get(f"/v1/jobs/{first['process']}/{first['id']}")).json()["job"]
        assert (job["event"], job["state"]) == (event, "SUBMITTED")
        async with service.http.stream("GET", f"/v1/jobs/{first['process']}/{first['id']}/watch") as answer:
            line = await anext(answer.aiter_lines())
            assert "SUBMITTED" in line
        assert (await service.http.get("/v1/jobs/dump_dna")).status_code == 404

    run(test)


def test_ehive_jobs_created_outside_lockd_are_listed_after_lockds_own_jobs(
    run: Callable[..., None],
    hive: Hive,  # noqa: F811
) -> None:
    async def test(service: Service) -> None:
        others = [hive.job("dump_dna", status) for status in ("FAILED", "DONE", "RUN")][::-1]
        event = {"type": "assembled", "genome": "homo_sapiens"}
        own = [(await service.http.post("/jobs", json=event)).json()["job_id"] for _ in range(2)][::-1]
        listed = (await service.http.get("/jobs/dump_dna")).json()
        assert [(job["id"], job["status"]) for job in listed] == [
            *((id, "submitted") for id in own),
            *zip(others, ("running", "complete", "failed"), strict=True),
        ]
        for size in (1, 2, 3, 5):
            found, page = [], None
            while page != "":
                wanted = {"process": "dump_dna", "pageSize": size, "pageToken": page or ""}
                answer = (await service.http.get("/v1/jobs", params=wanted)).json()
                assert len(answer["jobs"]) <= size
                found += [int(job["id"]) for job in answer["jobs"]]
                page = answer["nextPageToken"]
            assert found == own + others, size
        for query, expected in (
            ({"process": "dump_dna", "states": "FAILED"}, [others[2]]),
            ({"process": "dump_dna", "genome": "homo_sapiens"}, own),
            ({}, own),
            ({"pageToken": "others"}, []),
        ):
            answer = (await service.http.get("/v1/jobs", params=query)).json()
            assert ([int(job["id"]) for job in answer["jobs"]], answer["missing"]) == (expected, ""), query

    run(test)


def test_jobs_of_a_removed_process_are_still_listed(run: Callable[..., None], events: Events) -> None:  # noqa: F811
    events.submit({"type": "assembled", "genome": "homo_sapiens"})
    events.settings = replace(events.settings, lookups=replace(events.settings.lookups, types={}, processes={}))

    async def test(service: Service) -> None:
        assert [job["id"] for job in (await service.http.get("/jobs/dump_dna")).json()] == [1]
        assert (await service.http.get("/jobs/dump_peptide")).status_code == 404

    run(test)


def test_listing_event_jobs_succeeds_while_the_ehive_database_is_unreachable(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        assert (await service.http.get("/jobs/away")).json() == []
        answer = (await service.http.get("/v1/jobs", params={"process": "away"})).json()
        assert answer["jobs"] == []
        assert "away" in answer["missing"]
        assert "S3cret" not in answer["missing"]

    run(test)


def test_event_service_lists_its_event_types_and_the_processes_they_start(run: Callable[..., None]) -> None:
    async def test(service: Service) -> None:
        assert "new_assembly" in (await service.http.get("/events")).json()
        assert "dump_dna" in (await service.http.get("/processes")).json()
        types = (await service.http.get("/v1/types")).json()["types"]
        assert {"type": "new_assembly", "processes": ["dump_dna", "dump_peptide"]} in types

    run(test)


def test_event_api_has_a_route_for_every_rpc_and_no_broken_openapi_references() -> None:
    whole = document(API)
    assert {route.call for route in API.routes} == {
        method.name for method in pb.DESCRIPTOR.services_by_name["EventService"].methods
    }
    for reference in references(whole):
        found = whole
        for part in reference.removeprefix("#/").split("/"):
            found = found[part]
        assert found
