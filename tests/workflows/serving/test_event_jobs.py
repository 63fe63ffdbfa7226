"""Tests what a handover says about the jobs in the event service. Neither service has workers."""

import asyncio
from dataclasses import replace
from urllib.parse import urljoin

import httpx
import pytest

from lockd.config import Auth
from lockd.workflows import handover
from lockd.workflows.http_client import Challenge
from lockd.workflows.jobs import State, tables
from lockd.workflows.jobs.store import update_job
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.serving.event_jobs import EventJobs
from lockd.workflows.serving.main import event_service, handover_service
from lockd.workflows.settings import LockdSettings
from tests.cli.handovers import run
from tests.support.eventually import TIMEOUT_S
from tests.support.node import running
from tests.support.ports import free_port
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.handover import samples
from tests.workflows.serving.credentials import call, secret, token
from tests.workflows.serving.service import serving, started

pytestmark = pytest.mark.slow


class Site:
    """An event service, and a queued handover `h` that sends its events there."""

    def __init__(self, folder, service):
        self.folder, self.jobs = folder, service.jobs
        self.url = f"http://127.0.0.1:{service.server.http_port}"
        self.settings = handover.Settings.of({"staging_uri": f"sqlite:///{folder}/", "event_uri": self.url}, folder)
        source = samples.sqlite(folder / "source" / f"{samples.CORE}.db")
        given = {"src_uri": source.uri, "contact": "ann@example.org", "comment": "new", "token": "h"}
        self.target = self.jobs.submit("handover", handover.check(self.settings, given)).spec["tgt_uri"]

    def add_job(self, genome, database, *, is_running=False):
        """Submits an event, and returns what a handover would remember of its job."""
        event = {"type": "broken", "genome": genome, "database_uri": database}
        (job,) = httpx.post(f"{self.url}/jobs", json=event, timeout=TIMEOUT_S, trust_env=False).json()["processes"]
        if is_running:
            self.change("event", job["task"], state=State.RUNNING, memory={"state": "RUNNING"})
        return {"type": "broken", "genome": genome, "process": job["process"], "url": urljoin(self.url, job["page"])}

    def overlap(self, genome, *handovers):
        """Adds a job that has failed because these handovers have overlapped it."""
        self.add_job(genome, self.target)
        (job,) = self.jobs.list(kind="event", labels={"genome": genome}).jobs
        correction = {"kind": "REPLACED", "handover": handovers[0], "url": "", "text": "replaced"}
        memory = {"correction": correction, "overlapped_by": handovers}
        self.change("event", job.id, state=State.FAILED, ended_ms=1, memory=memory)
        with self.jobs.database.writing() as connection:
            connection.execute(tables.labels.insert().values(name="overlapped", value="yes", job=job.number))
        return job

    def change(self, kind, id, **values):
        number = self.jobs.get(kind, id).number
        with self.jobs.database.writing() as connection:
            update_job(connection, number, **values)

    def found(self, may_see=lambda _lock: True):
        return EventJobs(self.settings, Challenge(), may_see).of(self.jobs.get("handover", "h"))


@pytest.fixture(autouse=True)
def patient_requests(monkeypatch):
    monkeypatch.setattr("lockd.workflows.serving.event_jobs.TIMEOUT_S", TIMEOUT_S)


@pytest.fixture
def site(tmp_path, events):  # noqa: F811
    with started(tmp_path, kind="event", make=event_service(events)) as service:
        yield Site(tmp_path, service)


def test_started_jobs_have_their_states_also_if_they_are_unlisted_or_deleted(site):
    listed, unlisted = site.add_job("newt", site.target, is_running=True), site.add_job("toad", "")
    deleted = listed | {"url": f"{site.url}/ui/job?process=fail&id=gone"}
    elsewhere = listed | {"url": "http://former.example/ui/job?process=fail&id=gone"}
    site.change("handover", "h", memory={"event_jobs": [listed, unlisted, deleted, elsewhere, listed | {"url": ""}]})
    assert [job.state for job in site.found().started] == ["RUNNING", "SUBMITTED", "DELETED", "", ""]


def test_jobs_that_run_on_the_target_are_named_until_it_is_replaced(site):
    running = site.add_job("newt", site.target, is_running=True)
    site.add_job("toad", site.target)
    site.add_job("frog", "sqlite:////other.db", is_running=True)
    assert [job.url for job in site.found().running] == [running["url"]]
    site.change("handover", "h", memory={"loaded": True})
    assert not site.found().running


def test_jobs_outside_of_the_callers_prefixes_get_no_state_and_are_not_named(site):
    both = [site.add_job(genome, site.target, is_running=True) for genome in ("newt", "toad")]
    site.change("handover", "h", memory={"event_jobs": both})
    found = site.found(lambda lock: lock == "event:fail:newt")
    assert [job.genome for job in found.running] == ["newt"]
    assert [job.state for job in found.started] == ["RUNNING", ""]


def test_started_jobs_are_named_without_states_while_the_event_service_is_down(site):
    site.change("handover", "h", memory={"event_jobs": [site.add_job("newt", site.target)]})
    site.settings = replace(site.settings, events=f"http://ann:S3cret@127.0.0.1:{free_port()}")
    found = site.found()
    assert [(job.genome, job.state) for job in found.started] == [("newt", "")]
    assert "does not answer" in found.missing
    assert "S3cret" not in found.missing


async def test_event_service_that_requires_a_token_refuses_only_the_first_request(tmp_path, events, monkeypatch):  # noqa: F811
    async with running(auth=Auth(tokens=(token("handovers", "lock"),))) as node:
        callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
        async with serving(tmp_path, kind="event", make=event_service(events), callers=callers) as service:
            monkeypatch.setenv("LOCKD_TOKEN", secret("handovers"))
            reader = EventJobs(Site(tmp_path, service).settings, Challenge(), lambda _lock: True)
            for _ in range(3):
                found = await asyncio.to_thread(reader.of, service.jobs.get("handover", "h"))
                assert not found.missing
            metrics = (await call(service, "GET", "/metrics", "handovers")).text
    assert [line.split()[-1] for line in metrics.splitlines() if "UNAUTHENTICATED" in line.upper()] == ["1.0"]


def test_command_line_shows_a_handovers_jobs_with_their_states(site):
    site.change("handover", "h", memory={"event_jobs": [site.add_job("newt", site.target)]})
    with started(site.folder, make=handover_service(site.settings)) as service:
        assert "(broken of newt): queued\n" in run(service, "get", "h").stdout


def test_links_to_jobs_have_the_event_services_public_url_whenever_they_were_stored(tmp_path, events):  # noqa: F811
    public = "https://locks.example/event"
    with started(tmp_path, kind="event", make=event_service(events), place={"public_url": public}) as service:
        site = Site(tmp_path, service)
        new = [site.add_job("newt", site.target, is_running=True), site.add_job("toad", "")]
        old = [job | {"url": job["url"].replace(public, site.url)} for job in new]
        site.change("handover", "h", memory={"event_jobs": [*new, *old]})
        found = site.found()
    assert [job.state for job in found.started] == ["RUNNING", "SUBMITTED"] * 2
    assert {job.url.partition("?")[0] for job in (*found.started, *found.running)} == {f"{public}/ui/job"}


def test_overlaps_are_counted_for_each_handover_within_the_callers_prefixes(site):
    site.overlap("newt", "g", "h")
    site.overlap("toad", "h")
    site.add_job("frog", site.target)
    assert EventJobs(site.settings, Challenge(), lambda _lock: True).count_overlaps().jobs == {"g": 1, "h": 2}
    assert EventJobs(site.settings, Challenge(), "event:fail:toad".__eq__).count_overlaps().jobs == {"h": 1}


@pytest.mark.parametrize("is_from_0_21", [False, True])
def test_handover_still_names_an_overlapped_job_after_its_retry(site, is_from_0_21):
    job = site.overlap("newt", "h")
    if is_from_0_21:
        site.change("event", job.id, memory={"correction": site.jobs.get("event", job.id).memory["correction"]})
    with started(site.folder, make=handover_service(site.settings)) as service:
        assert "(broken of newt): failed\n" in run(service, "get", "h").stdout
        retry = f"{site.url}/v1/jobs/fail/{job.spec['job']}/retry"
        httpx.post(retry, json={}, timeout=TIMEOUT_S, trust_env=False).raise_for_status()
        assert "(broken of newt): queued after a retry\n" in run(service, "get", "h").stdout


def test_command_line_lists_overlaps_or_says_why_it_cannot(site):
    site.overlap("newt", "h")
    with started(site.folder, make=handover_service(site.settings)) as service:
        assert "overlapped 1 job" in run(service, "list").stdout
    down = f"http://127.0.0.1:{free_port()}"
    with started(site.folder, make=handover_service(replace(site.settings, events=down))) as service:
        listed = run(service, "list")
    assert samples.CORE in listed.stdout
    assert f"overlapped jobs may be missing here: the event service at {down} does not answer" in listed.stderr


def test_event_service_gets_no_more_requests_once_the_time_of_a_call_is_up(site, monkeypatch):
    monkeypatch.setattr("lockd.workflows.serving.event_jobs.TIMEOUT_S", 0)
    assert site.found().missing == "the event service is slow to answer"
