"""Tests the web pages of both services in a browser, against a real service."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect
from sqlalchemy import update

from lockd.workflows.event import Events
from lockd.workflows.jobs import Level, tables
from lockd.workflows.jobs.trace import StepTime, Trace, join
from lockd.workflows.serving.main import event_service
from lockd.workflows.settings import LockdSettings
from tests.gateway.console.browsing import browser, check, looking, nodes
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.handover import samples
from tests.workflows.serving.service import CONSOLE, Service, started


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as found:
        yield found


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with started(tmp_path) as found:
        yield found


def url(service: Service) -> str:
    return f"http://127.0.0.1:{service.server.http_port}"


def hand_over(page: Page, database: str) -> None:
    page.get_by_role("button", name="Hand over a database…").click()
    page.get_by_label("Source database", exact=True).fill(database)
    page.get_by_label("Your email address").fill("ann@example.org")
    page.get_by_label("Comment").fill("new genes")
    page.get_by_role("button", name="Submit", exact=True).click()


def test_web_ui_can_submit_show_cancel_retry_and_delete_a_handover(
    chromium: Browser, service: Service, tmp_path: Path
) -> None:
    uri = samples.sqlite(tmp_path / f"{samples.CORE}.db").uri
    with looking(chromium, url(service), viewport={"width": 390, "height": 844}) as page:
        page.goto("/")
        expect(page.get_by_text("No handovers have been submitted yet.")).to_be_visible()
        hand_over(page, "sqlite:////nowhere/x_core_100_1.db")
        expect(page.get_by_text("does not exist")).to_be_visible()
        check(page)
        page.get_by_role("button", name="Cancel").click()
        hand_over(page, uri)
        expect(page.locator("#summary")).to_have_text("1 queued")
        page.get_by_role("link", name=samples.CORE).click()
        expect(page.get_by_text("queued", exact=True)).to_be_visible()
        (job,) = service.jobs.list(kind="handover").jobs
        with service.jobs.database.writing() as connection:
            row = tables.jobs.c.number == job.number
            traced = Trace({"datachecks": StepTime(1_000, 126_000), "copy": StepTime(126_000)}, ("db/<b>",))
            waiting = {"waits_for": ["handover:other"], "done": ["datachecks"], "memory": join({}, traced)}
            connection.execute(update(tables.jobs).where(row).values(state="WAITING", **waiting))
        service.report(job.id, Level.WARN, "the copy is slow")
        expect(page.get_by_role("link", name="handover:other")).to_be_visible()
        expect(page.get_by_role("link", name="db/<b>")).to_have_attribute("href", f"{CONSOLE}lock?name=db%2F%3Cb%3E")
        expect(page.get_by_role("cell", name="the copy is slow")).to_be_visible()
        steps = page.locator("#steps tr")
        expect(steps).to_contain_text(["datachecksdone2 min 5 s", "copywaiting", "metadatanot started"])
        check(page)
        page.get_by_role("button", name="Cancel…").click()
        page.get_by_role("button", name="Stop it").click()
        expect(steps.nth(1)).to_contain_text("cancelled")
        page.get_by_role("button", name="Retry…").click()
        page.get_by_role("button", name="Retry", exact=True).click()
        expect(page.get_by_text("queued", exact=True)).to_be_visible()
        page.get_by_role("button", name="Delete…").click()
        page.get_by_role("button", name="Delete", exact=True).click()
        expect(page.get_by_text("was deleted.")).to_be_visible()


def test_workflow_web_ui_updates_the_cluster_health_when_a_node_goes_down(chromium: Browser, tmp_path: Path) -> None:
    with (
        nodes(tmp_path / "lockd", 1) as cluster,
        started(tmp_path, lockd=LockdSettings(endpoints=tuple(cluster.endpoints()))) as service,
        looking(chromium, url(service)) as page,
    ):
        page.goto("/")
        expect(page.get_by_role("link", name="Nodes 1 of 1 up")).to_have_attribute("href", f"{CONSOLE}cluster")
        cluster.kill(1)
        expect(page.locator("#health")).to_contain_text(f"its health ({cluster.endpoints()[0]}: connection refused)")
        expect(page.get_by_text("No handovers have been submitted yet.")).to_be_visible()


def test_workflow_web_ui_shows_the_job_created_for_a_submitted_event(
    chromium: Browser,
    tmp_path: Path,
    events: Events,  # noqa: F811
) -> None:
    with (
        started(tmp_path, kind="event", make=event_service(events)) as service,
        looking(chromium, url(service), viewport={"width": 390, "height": 844}) as page,
    ):
        page.goto("/")
        page.get_by_role("button", name="Submit an event…").click()
        page.get_by_label("Event type").select_option("new_assembly")
        page.get_by_label("Genome", exact=True).last.fill("homo_sapiens")
        page.get_by_label("Additional fields").fill("{")
        page.get_by_role("button", name="Submit", exact=True).click()
        expect(page.get_by_text("must be a JSON object")).to_be_visible()
        check(page)
        page.get_by_label("Additional fields").fill('{"event_id": 17}')
        page.get_by_role("button", name="Submit", exact=True).click()
        page.get_by_role("link", name="dump_dna").click()
        expect(page.get_by_text('"event_id": 17')).to_be_visible()
        expect(page.get_by_text("U+000A")).to_have_count(0)
        check(page)
        events.submit({"type": "assembled", "genome": "homo_sapiens"})
        with service.jobs.database.writing() as connection:
            connection.execute(update(tables.jobs).values(state="FAILED", ended_ms=1))
            ran = {"fence": 1, "memory": {"under_way": False}}
            connection.execute(update(tables.jobs).where(tables.jobs.c.number > 1).values(ran))
        page.get_by_role("button", name="Retry…").click()
        expect(page.get_by_text("The newer job dump_dna 3 has already run")).to_be_visible()
        page.get_by_role("button", name="Retry", exact=True).click()
        expect(page.get_by_text("Waiting for a free worker")).to_be_visible()
        page.get_by_role("button", name="Cancel…").click()
        page.get_by_role("button", name="Stop it").click()
        expect(page.get_by_text("cancelled", exact=True)).to_be_visible()
