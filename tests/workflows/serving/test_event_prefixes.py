"""A caller with prefixes learns nothing about other jobs, however it asks."""

import asyncio
from pathlib import Path

import pytest

from lockd.config import Auth
from lockd.workflows.event import Events
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.serving.main import event_service
from lockd.workflows.settings import LockdSettings
from tests.support.node import running_with_http
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.event.hives import Hive
from tests.workflows.serving.credentials import call, token
from tests.workflows.serving.service import serving

TOKENS = (
    token("boss", "admin"),
    token("ann", "lock", "event:dump_dna:"),
    token("bob", "lock", "event:dump_dna:mus", "event:dump_peptide:mus"),
)


@pytest.mark.slow
def test_no_event_api_route_shows_a_job_outside_the_callers_prefixes(
    tmp_path: Path,
    events: Events,  # noqa: F811
    hive: Hive,  # noqa: F811
) -> None:
    dna, peptide = (job.id for job in events.submit({"type": "new_assembly", "genome": "secret_fish"}))
    part = hive.job("part", "FAILED", led_by=int(peptide))
    hive.execute("""UPDATE job SET input_id = '{"genome" => "secret_fish"}' WHERE job_id = :id""", id=part)
    forbidden = [
        *(("ann", process, id) for process in ("dump_dna", "dump_peptide") for id in (peptide, part)),
        *(("bob", process, id) for process in ("dump_dna", "dump_peptide") for id in (dna, peptide, part)),
        ("ann", "away", 1),  # its pipeline is unreachable, which would give 503 if it were opened
    ]
    routes = [("GET", ""), ("DELETE", ""), ("POST", "/retry")]

    async def go() -> None:
        async with running_with_http(auth=Auth(tokens=TOKENS)) as (node, _):
            callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
            async with serving(tmp_path, kind="event", make=event_service(events), callers=callers) as service:
                for name, process, id in forbidden:
                    requests = [
                        (verb, f"{base}/{process}/{id}{end}") for base in ("/jobs", "/v1/jobs") for verb, end in routes
                    ]
                    for verb, path in (*requests, ("GET", f"/v1/jobs/{process}/{id}/watch")):
                        response = await call(service, verb, path, name)
                        assert response.status_code == 403, (name, verb, path)
                        assert "secret" not in response.text, (name, verb, path)
                for name, path, visible in (
                    ("ann", f"/v1/jobs/dump_dna/{dna}", True),
                    ("ann", "/jobs/dump_peptide", False),
                    ("bob", "/jobs/dump_dna", False),
                    ("bob", "/v1/jobs", False),
                    ("boss", f"/jobs/dump_dna/{part}", True),
                ):
                    response = await call(service, "GET", path, name)
                    assert response.status_code == 200, (name, path)
                    assert ("secret" in response.text) == visible, (name, path)
                assert (await call(service, "GET", "/v1/jobs?process=away", "ann")).json()["missing"] == ""
                for name, has_totals in (("boss", True), ("ann", False)):
                    assert bool((await call(service, "GET", "/v1/status", name)).json()["jobs"]) is has_totals
                    assert ("lockd_workflow_jobs" in (await call(service, "GET", "/metrics", name)).text) is has_totals

    asyncio.run(go())


@pytest.mark.slow
async def test_event_is_accepted_only_if_the_callers_prefixes_cover_all_its_processes(tmp_path, events):  # noqa: F811
    event = {"type": "new_assembly", "genome": "mus"}
    async with running_with_http(auth=Auth(tokens=TOKENS)) as (node, _):
        callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
        async with serving(tmp_path, kind="event", make=event_service(events), callers=callers) as service:
            assert (await call(service, "POST", "/jobs", "ann", json=event)).status_code == 403
            assert service.jobs.list().jobs == ()
            assert (await call(service, "POST", "/jobs", "bob", json=event)).status_code == 200


@pytest.mark.slow
async def test_jobs_of_others_take_no_room_on_a_callers_page(tmp_path, events):  # noqa: F811
    for genome in ("fish", "mus_a", "frog", "mus_b", "fly", "worm"):
        events.submit({"type": "new_assembly", "genome": genome})
    async with running_with_http(auth=Auth(tokens=TOKENS)) as (node, _):
        callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
        async with serving(tmp_path, kind="event", make=event_service(events), callers=callers) as service:
            first = (await call(service, "GET", "/v1/jobs?pageSize=2", "bob")).json()
            last = (await call(service, "GET", f"/v1/jobs?pageSize=2&pageToken={first['nextPageToken']}", "bob")).json()
    assert [job["event"]["genome"] for job in first["jobs"] + last["jobs"]] == ["mus_b", "mus_b", "mus_a", "mus_a"]
    assert last["nextPageToken"] == ""
