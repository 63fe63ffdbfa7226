"""Tests the web pages of both services in a browser, against a real service."""

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Browser, Page, Route, expect
from sqlalchemy import update

from lockd.workflows.event import Events
from lockd.workflows.jobs import Level, tables
from lockd.workflows.jobs.trace import StepTime, Trace, join
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.serving.main import event_service
from lockd.workflows.settings import LockdSettings
from tests.gateway.console.browsing import ODD_NAMES, PHONE, browser, check, enter, fits, looking, nodes
from tests.support.cluster import GRANTS
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.handover import samples
from tests.workflows.serving.service import CONSOLE, Service, started

pytestmark = pytest.mark.long("browses many pages")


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


def test_step_that_had_nothing_to_do_is_shown_as_skipped_and_not_in_green(
    chromium: Browser, service: Service, tmp_path: Path
) -> None:
    def without_datachecks(route: Route) -> None:
        found = route.fetch().json()
        datachecks, copy, *_ = found["handover"]["steps"]
        datachecks.update(done=True, skipped=True)
        copy.update(done=True)
        route.fulfill(json=found)

    with looking(chromium, url(service)) as page:
        page.route("**/v1/handovers/*", without_datachecks)
        page.goto("/")
        hand_over(page, samples.sqlite(tmp_path / f"{samples.CORE}.db").uri)
        page.get_by_role("link", name=samples.CORE).click()
        expect(page.locator("#steps .badge")).to_have_text(["skipped", "done"])
        expect(page.locator("#steps .badge.good")).to_have_text(["done"])
        page.unroute_all(behavior="ignoreErrors")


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
        expect(page.get_by_text("No handovers have been submitted yet.")).to_be_visible()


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
        expect(page.get_by_text("“Additional fields” must be a JSON object")).to_be_visible()
        check(page)
        page.get_by_label("Additional fields").fill('{"event_id": 17}')
        page.get_by_role("button", name="Submit", exact=True).click()
        page.get_by_role("link", name="homo_sapiens · dump_dna", exact=True).click()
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


def test_back_returns_to_the_page_of_the_list_and_an_emptied_page_turns_back(
    chromium: Browser,
    tmp_path: Path,
    events: Events,  # noqa: F811
) -> None:
    oldest, *_ = (events.submit({"type": "listed", "genome": f"genome_{number}"})[0] for number in range(51))
    with (
        started(tmp_path, kind="event", make=event_service(events)) as service,
        looking(chromium, url(service)) as page,
    ):
        page.goto("/")
        page.get_by_role("button", name="Next").click()
        page.get_by_role("link", name="genome_0 · list").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("genome_0 · list")
        page.go_back()
        expect(page.locator("#rows th a")).to_have_text(["genome_0 · list"])
        events.delete(oldest.process, oldest.id)
        expect(page.locator("#rows tr")).to_have_count(50)


def test_token_for_a_prefix_sees_its_jobs_behind_more_than_a_page_of_others(
    chromium: Browser,
    tmp_path: Path,
    events: Events,  # noqa: F811
) -> None:
    for genome in ("mus", *(f"other_{number}" for number in range(60))):
        events.submit({"type": "listed", "genome": genome})
    bob = {"name": "bob", "role": "lock", "prefixes": ["event:list:mus"]}
    with nodes(tmp_path / "lockd", 1, tls="none", auth={**GRANTS, "tokens": [*GRANTS["tokens"], bob]}) as cluster:
        lockd = LockdSettings(endpoints=tuple(cluster.endpoints()), cacert=str(cluster.folder / "pki/ca.crt"))
        with (
            started(tmp_path, kind="event", make=event_service(events), callers=TokenAuth(lockd)) as service,
            looking(chromium, url(service)) as page,
        ):
            page.goto("/")
            enter(page, (cluster.folder / "pki/bob.token").read_text())
            expect(page.locator("#rows th a")).to_have_text(["mus · list"])
            expect(page.locator("#pages")).to_be_hidden()


def submit(service: Service, uri: str, contact: str) -> str:
    fields = {"srcUri": uri, "contact": contact, "comment": "new genes"}
    response = httpx.post(f"{url(service)}/v1/handovers", json=fields, timeout=60, trust_env=False)
    return str(response.raise_for_status().json()["handover"]["token"])


def test_queued_handover_names_the_database_and_contact_of_the_one_ahead(
    chromium: Browser, service: Service, tmp_path: Path
) -> None:
    uri = samples.sqlite(tmp_path / f"{samples.CORE}.db").uri
    first = submit(service, uri, "ann@example.org")
    second = submit(service, uri, "bob@example.org")
    with looking(chromium, url(service)) as page:
        for path in ("/ui/", f"/ui/handover?token={second}"):
            page.goto(path)
            waiting = page.get_by_text(f"Waiting for {samples.CORE} from ann@example.org")
            expect(waiting.get_by_role("link")).to_have_attribute("href", f"handover?token={first}")


def test_failed_handover_has_a_short_row_and_the_same_progress_as_on_the_command_line(
    chromium: Browser, service: Service, tmp_path: Path
) -> None:
    token = submit(service, samples.sqlite(tmp_path / f"{samples.CORE}.db").uri, "annabel.smith@genomes.example.org")
    service.report(token, Level.ERROR, "The copy failed. " * 40 + "\rThe disk is full.")
    memory = join({}, Trace({"datachecks": StepTime(1, 2), "copy": StepTime(2)}, ()))
    with service.jobs.database.writing() as connection:
        progress = {"done": ["datachecks"], "progress_complete": 1, "progress_total": 3}
        connection.execute(update(tables.jobs).values(state="FAILED", memory=memory, **progress))
    with looking(chromium, url(service), viewport={"width": 1000, "height": 800}) as page:
        page.goto("/")
        expect(page.locator("#rows tr")).to_contain_text("copy, 1/3")
        assert page.locator("#rows tr").evaluate("row => row.offsetHeight") < 75
        page.get_by_role("link", name=samples.CORE).click()
        expect(page.locator("#steps .badge")).to_have_text(["done", "failed"])
        expect(page.locator("main")).not_to_contain_text("stages")
        expect(page.locator("#answer")).to_contain_text("The copy failed. The disk is full.")


def test_output_of_a_command_reads_as_in_a_terminal_and_stays_text(
    chromium: Browser,
    tmp_path: Path,
    events: Events,  # noqa: F811
) -> None:
    shown_as = {
        '  File "dump.py", line 3': '  File "dump.py", line 3',
        "\x1b[1;31mKeyError\x1b[0m": "KeyError",
        " 10% done\r100%": "100% done",
        "a long status\r\x1b[Kshort": "short",
        "gene\tcount\r": "gene\tcount",
        "|\b/\bok": "ok",
        "\x1b]8;;page\x1b\\link\x1b]8;;\x07": "link",
        "a\u202eb": "aU+202Eb",
        **{name: name for name in ODD_NAMES},
    }
    output = {"exit_status": 3, "stderr": "\n".join(shown_as), "stdout": "line\n" * 13_000}
    with (
        started(tmp_path, kind="event", make=event_service(events)) as service,
        looking(chromium, url(service), viewport=PHONE) as page,
    ):
        events.submit({"type": "assembled", "genome": "homo_sapiens"})
        with service.jobs.database.writing() as connection:
            connection.execute(update(tables.jobs).values(state="FAILED", ended_ms=1, memory={"output": output}))
        page.goto("/")
        page.get_by_role("link", name="dump_dna").click()
        assert page.get_by_role("region", name="Standard error").inner_text().split("\n") == list(shown_as.values())
        expect(page.locator("#streams :is(a, img)")).to_have_count(0)
        expect(page.get_by_text("Only the last 64 KiB are kept.")).to_have_count(1)
        expect(page.locator("#facts")).to_contain_text("Exit status3")
        expect(page.locator("#output-part")).to_be_hidden()
        assert fits(page)
