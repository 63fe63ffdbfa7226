"""Uses the consoles of the shipped example in a browser. All tests share one node and both services.

The handover service is behind TLS, and has no staging server.
"""

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest
from playwright.sync_api import Browser, Locator, Page, Route, expect

from lockd.workflows.databases import Address, exists
from lockd_client import LockdClient
from tests.gateway.console.browsing import PHONE, PRESENTATION, browser, check, looking, nodes, split_words
from tests.support import forking
from tests.support.certificates import CertificateAuthority
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.workflows.handover import samples

pytestmark = pytest.mark.external

COMMANDS = {
    "echo": ["cat"],
    "fail": ["false"],
    "endless": ["sleep", "1000"],
    "gated": ["sh", "-c", 'until [ -e "$EVENT_GENOME.open" ]; do sleep 0.1; done'],
    "untidy": [sys.executable, "-c", "import subprocess; subprocess.Popen(['sleep', '1000'], start_new_session=True)"],
}
"""Each of these processes is started by the event type of its name."""


class Example(NamedTuple):
    folder: Path
    handovers: httpx.Client
    events: httpx.Client
    endpoint: str

    def jobs(self, genome: str) -> list[Any]:
        return list(self.events.get("/v1/jobs", params={"genome": genome}).json()["jobs"])

    def run(self, type: str, genome: str, state: str, **fields: str) -> str:
        """Submits an event, waits until its job is in a state, and returns the job's path in the API."""
        self.events.post("/jobs", json={"type": type, "genome": genome, **fields}).raise_for_status()
        eventually(lambda: self.jobs(genome)[0]["state"] == state)
        return f"/v1/jobs/{type}/{self.jobs(genome)[0]['id']}"

    def source(self, species: str) -> dict[str, str]:
        """Creates a database, and returns the fields of the form that hand it over."""
        database = samples.sqlite(self.folder / f"{species}_core_100_1.db")
        return {"Source database": database.uri, "Target": f"sqlite:///{self.folder}/staging/"}

    def stage(self, name: str, genes: int) -> Any:
        """Hands a new database over, and returns the handover once it has succeeded and its event's job has ended.

        Otherwise the next handover could overlap that job too, or find the database in use.
        """
        genome = name.partition("_")[0]
        source = samples.sqlite(self.folder / f"{name}.db", genes=genes, species__production_name=genome)
        body = {
            "srcUri": source.uri,
            "tgtUri": f"sqlite:///{self.folder}/staging/",
            "contact": "a@b.org",
            "comment": "new",
        }
        found = self.handovers.post("/v1/handovers", json=body).raise_for_status().json()["handover"]
        eventually(
            lambda: self.handovers.get(f"/v1/handovers/{found['token']}").json()["handover"]["state"] == "SUCCEEDED"
        )
        dumps = {"genome": genome, "process": "dump_genes"}
        eventually(lambda: self.events.get("/v1/jobs", params=dumps).json()["jobs"][0]["completedMs"] != "0")
        return found

    def handovers_of(self, species: str) -> list[Any]:
        return list(self.handovers.get(f"/v1/handovers?database={species}_core_100_1").json()["handovers"])


@contextmanager
def serve(folder: Path, kind: str, endpoint: str, *options: str) -> Iterator[int]:
    """Runs a service in a folder, and yields its HTTP port."""
    port, log = free_port(beside=1), folder / f"{kind}.log"
    command = [sys.executable, "-m", "lockd", kind, "serve", "--listen", f"127.0.0.1:{port}", *options]
    environment = {"HOME": str(folder), "PATH": os.environ["PATH"], "LOCKD_ENDPOINTS": endpoint}
    with log.open("wb") as output:
        process = forking.start(
            command, ["lockd.workflows.serving.main"], cwd=folder, env=environment, stdout=output, stderr=output
        )
    try:
        eventually(lambda: '"serving"' in log.read_text())
        yield port + 1
    finally:
        process.terminate()
        process.wait(TIMEOUT_S)


@pytest.fixture(scope="module")
def example(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Example]:
    folder = shutil.copytree(ROOT / "examples/workflows", tmp_path_factory.mktemp("consoles") / "example")
    subprocess.run([sys.executable, "make_database.py"], cwd=folder, check=True, capture_output=True)
    (folder / "staging").mkdir()
    added = {
        "event_lookup.json": {name: [name] for name in COMMANDS},
        "process_lookup.json": {name: {"command": command, "secrets": []} for name, command in COMMANDS.items()},
    }
    for name, entries in added.items():
        (folder / name).write_text(json.dumps(json.loads((folder / name).read_text()) | entries))
    authority = CertificateAuthority(folder / "tls")
    cert, key = authority.node(1)
    with ExitStack() as stack:
        (endpoint,) = stack.enter_context(nodes(folder / "lockd", 1)).endpoints()
        port = stack.enter_context(serve(folder, "event", endpoint, "--set", "commands_at_once=4"))
        urls = [f"http://127.0.0.1:{port}"]
        options = (f"--set={each}" for each in (f"event_uri={urls[0]}", f"tls_cert={cert}", f"tls_key={key}"))
        urls.append(f"https://127.0.0.1:{stack.enter_context(serve(folder, 'handover', endpoint, *options))}")
        trust = ssl.create_default_context(cafile=authority.ca)
        events, handovers = (
            stack.enter_context(httpx.Client(base_url=url, timeout=TIMEOUT_S, trust_env=False, verify=trust))
            for url in urls
        )
        yield Example(folder, handovers, events, endpoint)


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as found:
        yield found


@pytest.fixture
def events(chromium: Browser, example: Example) -> Iterator[Page]:
    with looking(chromium, str(example.events.base_url)) as page:
        page.goto("/ui/")
        yield page


@pytest.fixture
def handovers(chromium: Browser, example: Example) -> Iterator[Page]:
    with looking(chromium, str(example.handovers.base_url), ignore_https_errors=True) as page:
        page.goto("/ui/")
        yield page


def submit(page: Page, fields: dict[str, str]) -> None:
    """Changes fields of the open form, and submits it."""
    for label, value in fields.items():
        page.get_by_role("dialog").get_by_label(label, exact=True).fill(value)
    page.get_by_role("button", name="Submit", exact=True).click()


def hand_over(page: Page, fields: dict[str, str]) -> None:
    page.get_by_role("button", name="Hand over a database…").click()
    submit(page, {"Your email address": "ann@example.org", "Comment": "new genes"} | fields)


def send_event(page: Page, genome: str, more: str = "") -> None:
    page.get_by_role("button", name="Submit an event…").click()
    page.get_by_label("Event type").select_option("echo")
    submit(page, {"Genome": genome, "Additional fields": more})


def press(page: Page, button: str) -> None:
    page.get_by_role("button", name=button, exact=True).click()


def error(page: Page) -> Locator:
    return page.get_by_role("dialog").get_by_role("alert")


def notice(page: Page) -> Locator:
    return page.locator("#notices")


def lose_next_response(page: Page, verb: str) -> None:
    """Lets the next request with this method arrive, and drops its response."""
    lost: list[Route] = []

    def lose(route: Route) -> None:
        if lost or route.request.method != verb:
            route.continue_()
            return
        lost.append(route)
        route.fetch()
        route.abort()

    page.route("**/v1/**", lose)


def test_handover_that_is_submitted_again_after_a_lost_response_is_recorded_once(handovers, example):
    lose_next_response(handovers, "POST")
    hand_over(handovers, example.source("lost_reply"))
    expect(error(handovers)).to_contain_text("It is not known whether")
    submit(handovers, {"Comment": "another comment"})
    expect(error(handovers)).to_contain_text("Your earlier submission did arrive")
    submit(handovers, {"Comment": "new genes"})
    expect(notice(handovers)).to_contain_text("lost_reply_core_100_1 had already been accepted")
    assert len(example.handovers_of("lost_reply")) == 1


def test_handover_that_is_submitted_again_after_an_unconfirmed_commit_is_recorded_once(handovers, example):
    def report_outage(route: Route) -> None:
        route.fetch()
        route.fulfill(status=503, json={"reason": "OUTAGE", "detail": "the job database does not answer"})

    handovers.route(lambda url: url.endswith("/v1/handovers"), report_outage, times=1)
    hand_over(handovers, example.source("lost_commit"))
    expect(error(handovers)).to_contain_text("The job database does not answer. It is not known whether")
    submit(handovers, {})
    expect(notice(handovers)).to_contain_text("lost_commit_core_100_1 had already been accepted")
    assert len(example.handovers_of("lost_commit")) == 1


def test_event_that_is_submitted_again_after_a_lost_response_has_one_job(events, example):
    lose_next_response(events, "POST")
    send_event(events, "unanswered")
    expect(error(events)).to_contain_text("It is not known whether")
    submit(events, {})
    expect(notice(events)).to_contain_text("so nothing new was started")
    assert len(example.jobs("unanswered")) == 1


def test_retry_that_is_submitted_again_after_a_lost_response_runs_the_job_once_more(events, example):
    path = example.run("fail", "retried", "FAILED")
    events.get_by_role("link", name="retried · fail").click()
    lose_next_response(events, "POST")
    press(events, "Retry…")
    press(events, "Retry")
    expect(error(events)).to_contain_text("It is not known whether")
    eventually(lambda: example.jobs("retried")[0]["state"] == "FAILED")
    press(events, "Retry")
    expect(notice(events)).to_contain_text("retried · fail was queued again.")
    assert example.events.get(path).text.count("Retry requested") == 1


@PRESENTATION
def test_form_that_is_closed_during_its_submission_gives_its_outcome_in_a_notice(handovers, example):
    held: list[Route] = []
    handovers.route("**/v1/handovers", lambda route: held.append(route))
    fields = example.source("closed_form")
    for changes, outcome in (({"Target": "sqlite:////nowhere/"}, "there is no folder"), ({}, "was accepted")):
        hand_over(handovers, fields | changes)
        eventually(lambda: handovers.title() and held)  # Playwright runs the handler only during a call.
        handovers.keyboard.press("Escape")
        expect(notice(handovers)).to_contain_text("This was already sent")
        held.pop().continue_()
        expect(notice(handovers)).to_contain_text(outcome)


def test_event_id_that_is_submitted_again_is_said_to_have_run_already(events, example):
    send_event(events, "twice", '{"event_id": 17}')
    expect(notice(events)).to_contain_text("Submitted: echo.")
    eventually(lambda: example.jobs("twice")[0]["state"] == "COMPLETE")
    send_event(events, " twice\u200b", '{"event_id": 17}')
    expect(notice(events)).to_contain_text("This event has already run")
    assert len(example.jobs("twice")) == 1


def test_additional_fields_reach_the_process_exactly_or_are_refused(events, example):
    send_event(events, "numbers", "[1]")
    expect(error(events)).to_contain_text("“Additional fields” must be a JSON object")
    for more, refusal in {
        '{"n": 9007199254740993}': "The additional field “n” is an integer beyond 2^53",
        '{"deep": [1e999]}': "The additional field “deep[0]” is not a valid JSON number",
        '{"genome": "other"}': "must not have a type or a genome",
    }.items():
        submit(events, {"Additional fields": more})
        expect(error(events)).to_contain_text(refusal)
    submit(events, {"Genome": "x" * 256, "Additional fields": ""})
    expect(error(events)).to_contain_text("“Genome” has 256 bytes")
    submit(events, {"Genome": "numbers", "Additional fields": '{"n": [9007199254740991, 0.1, 1e30]}'})
    expect(notice(events)).to_contain_text("Submitted")
    eventually(lambda: example.jobs("numbers")[0]["state"] == "COMPLETE")
    assert json.loads(example.jobs("numbers")[0]["output"]["stdout"])["n"] == [2**53 - 1, 0.1, 1e30]


@PRESENTATION
def test_event_form_is_offered_only_once_its_types_have_loaded(events):
    events.route("**/v1/types", lambda route: route.abort())
    events.reload()
    expect(events.locator("#trouble")).to_contain_text("This server is not responding")
    expect(events.locator("#submit")).to_be_hidden()
    events.unroute("**/v1/types")
    events.locator("#submit").dblclick()
    expect(events.get_by_role("dialog")).to_have_count(1)


def test_event_job_shows_its_warnings_and_is_named_by_its_genome(events, example):
    example.run("untidy", "warned", "COMPLETE")
    events.get_by_role("link", name="warned · untidy").click()
    expect(events.locator("#reports")).to_contain_text(re.compile("warn untidy left .* running, which was killed"))
    expect(events.get_by_role("heading", level=1)).to_have_text("warned · untidy")
    expect(events).to_have_title(re.compile("^warned · untidy"))
    check(events)
    press(events, "Delete…")
    expect(events.get_by_role("dialog")).to_contain_text("Delete warned · untidy?")


def test_refused_retry_gives_the_reason(events, example):
    path = example.run("endless", "overtaken", "RUNNING")
    example.events.post(f"{path}/cancel", json={}).raise_for_status()
    events.get_by_role("link", name="overtaken · endless").click()
    press(events, "Retry…")
    example.events.post(f"{path}/retry", json={}).raise_for_status()
    press(events, "Retry")
    expect(error(events)).to_have_text(re.compile(r"^Endless \S+ has not failed; only a failed or cancelled job"))


@PRESENTATION
@pytest.mark.parametrize(("type", "state"), [("fail", "FAILED"), ("endless", "RUNNING")])
def test_deleting_a_job_leads_to_the_list_without_it(events, example, type, state):
    example.run(type, "deleted", state)
    link = events.get_by_role("link", name=f"deleted · {type}")
    link.click()
    press(events, "Delete…")
    press(events, "Delete")
    expect(events.get_by_role("heading", level=1)).to_have_text("Events")
    expect(notice(events)).to_contain_text(f"deleted · {type} was deleted.")
    eventually(lambda: not example.jobs("deleted"))
    expect(link).to_have_count(0)


@PRESENTATION
def test_deleting_a_job_that_ended_while_the_dialog_was_open_says_so_and_keeps_the_filter(events, example):
    path = example.run("endless", "late", "RUNNING")
    events.get_by_label("Genome").fill("late")
    expect(events).to_have_url(re.compile("genome=late"))
    events.get_by_role("link", name="late · endless").click()
    press(events, "Delete…")
    example.events.post(f"{path}/cancel", json={}).raise_for_status()
    eventually(lambda: example.jobs("late")[0]["state"] == "CANCELLED")
    press(events, "Delete")
    expect(notice(events)).to_contain_text("late · endless was deleted. It had already ended")
    expect(events.get_by_label("Genome")).to_have_value("late")


def test_deleting_a_handover_that_succeeded_while_the_dialog_was_open_says_that_its_copy_stays(handovers, example):
    fields = example.source("raced")
    with LockdClient(endpoints=[example.endpoint]) as client, client.lock(fields["Source database"]):
        hand_over(handovers, fields)
        handovers.get_by_role("link", name="raced_core_100_1", exact=True).click()
        expect(handovers.locator("#answer .badge")).to_have_text("waiting")
        press(handovers, "Delete…")
    eventually(lambda: example.handovers_of("raced")[0]["state"] == "SUCCEEDED")
    press(handovers, "Delete")
    expect(notice(handovers)).to_contain_text(
        re.compile(r"It had succeeded, and its copy to \S+/raced\S+ is not rolled")
    )


def test_handover_that_cannot_send_its_events_tells_of_a_restart_a_cancellation_and_a_deletion(
    chromium, example, tmp_path
):
    @contextmanager
    def console() -> Iterator[Page]:
        with (
            serve(tmp_path, "handover", example.endpoint, f"--set=event_uri={nobody}") as port,
            looking(chromium, f"http://127.0.0.1:{port}") as page,
        ):
            page.goto("/ui/")
            yield page

    nobody = f"http://127.0.0.1:{free_port()}"
    kept = re.compile(r"staging/unheard\S+ is not rolled back, .* No event is known to have been sent")
    with console() as page:
        hand_over(page, example.source("unheard"))
        expect(page.locator("#rows")).to_contain_text("Retrying events")
    with console() as page:
        page.get_by_role("link", name="unheard_core_100_1", exact=True).click()
        expect(page.locator("#reports")).to_contain_text("Interrupted, because its worker was stopped or restarted")
        press(page, "Cancel…")
        press(page, "Stop it")
        expect(page.locator("#answer")).to_contain_text(kept)
        press(page, "Delete…")
        press(page, "Delete")
        expect(notice(page)).to_contain_text(kept)


def test_page_of_a_job_that_is_gone_says_so_and_a_repeated_deletion_succeeds(events, example):
    example.run("fail", "gone", "FAILED")
    events.get_by_role("link", name="gone · fail").click()
    lose_next_response(events, "DELETE")
    press(events, "Delete…")
    press(events, "Delete")
    expect(events.get_by_text("It does not exist.")).to_be_visible()
    expect(events.locator("#todo")).to_be_hidden()
    expect(events.locator("#trouble")).to_be_hidden()
    press(events, "Delete")
    expect(notice(events)).to_contain_text("gone · fail had already been deleted.")


@PRESENTATION
def test_handover_form_explains_mistakes_in_its_own_words(handovers, example):
    fields = example.source("mistaken")
    hand_over(handovers, fields | {"Target": ""})
    expect(error(handovers)).to_have_text("“Target” is required.")
    expect(handovers.get_by_role("dialog").get_by_text("sqlite:////FOLDER/")).to_have_count(2)
    check(handovers)
    for changes, refusal in (
        ({"Target": "staging"}, "“Target” begins with neither mysql:// nor sqlite:///"),
        ({"Source database": "sqlite:////nowhere/a_b_core_100_1.db"}, "“Source database”: sqlite:////nowhere/"),
        ({"Comment": "x" * 2001}, "“Comment” has 2001 characters"),
    ):
        submit(handovers, fields | changes)
        expect(error(handovers)).to_contain_text(refusal)


def test_password_is_not_sent_unless_the_source_has_a_place_for_it(handovers, example):
    sent = []
    handovers.on("request", lambda request: sent.append(request.post_data))
    hand_over(handovers, example.source("no_password") | {"Source password": "S3cret", "Comment": ""})
    for uri in ("sqlite:////a@b/x_y_core_100_1.db", "mysql://127.0.0.1:1/x", "mysql://ann:old@127.0.0.1:1/x"):
        submit(handovers, {"Source database": uri, "Comment": "new genes"})
        expect(error(handovers)).to_contain_text("“Source password” must be empty, unless")
    assert not any(sent)


def test_mariadb_source_is_handed_over_through_tls_and_its_password_is_never_shown(
    handovers: Page, example: Example, mariadb: Address, new_name
) -> None:
    name = new_name()
    source, target = samples.make(mariadb.with_name(name), genes=3), mariadb.with_name(f"copy_{name}")
    hand_over(handovers, {"Source database": source.safe_uri, "Source password": "wr@ng/:% ", "Target": target.uri})
    expect(error(handovers)).to_contain_text("Access denied")
    expect(error(handovers)).not_to_contain_text("wr@ng")
    submit(handovers, {"Source password": mariadb.password})
    handovers.get_by_role("link", name=name, exact=True).click()
    expect(handovers.locator("#answer .badge")).to_have_text("succeeded")
    expect(handovers.locator("#facts")).to_contain_text(source.safe_uri)
    assert exists(target)
    shown = handovers.content() + (example.folder / "handover.log").read_text()
    assert mariadb.password not in shown
    assert not re.search("wr(@|%40)ng", shown)


def test_handover_is_found_by_its_database_and_links_to_the_job_of_its_event(handovers, events, example):
    uri = f"sqlite:///{example.folder}/{samples.CORE}.db"
    hand_over(handovers, example.source("unwanted"))
    expect(notice(handovers)).to_contain_text("was accepted")
    hand_over(handovers, example.source("unwanted") | {"Source database": uri})
    expect(handovers.get_by_role("dialog")).to_have_count(0)
    search = handovers.get_by_label("Database", exact=True)
    for text in (f"{samples.CORE}.db", uri, "Homo sapiens", "H. sapiens", f"{samples.CORE} "):
        search.fill("H. erectus")
        expect(handovers.get_by_text("No results match this search.")).to_be_visible()
        search.fill(text)
        expect(handovers.locator("#rows th a")).to_have_text([samples.CORE])
    handovers.locator("#rows th a").click()
    expect(handovers).to_have_title(re.compile(f"^{samples.CORE}"))
    expect(handovers.get_by_role("region", name="Jobs that its events have started")).to_contain_text("succeeded")
    events.goto(handovers.get_by_role("link", name="homo_sapiens · dump_genes").get_attribute("href"))
    expect(events.locator("#answer .badge")).to_have_text("succeeded")
    expect(events.locator("#event")).to_contain_text(f"staging/{samples.CORE}.db")


def test_same_search_finds_a_strains_handover_and_its_events(handovers, events, example):
    example.stage("k12_str_b_core_100_1", genes=1)
    strain = example.stage("k12_str_k_12_core_100_1", genes=1)
    for genome in ("k12_str_b", "k12_str_k_12"):
        example.run("echo", genome, "COMPLETE")
    handovers.get_by_label("Contact").fill(strain["contact"].upper())
    handovers.get_by_label("Database", exact=True).fill("K12 str. K-12")
    events.get_by_label("Genome").fill("K12 str. K-12")
    expect(handovers.locator("#rows th a")).to_have_text([strain["database"]])
    expect(events.locator("#rows th a")).to_have_text(["k12_str_k_12 · echo"])


def test_job_and_the_correction_that_overlaps_it_link_to_each_other(events, handovers, example):
    first = example.stage("corrected_core_100_1", genes=1)
    example.run("gated", "corrected", "RUNNING", database_uri=first["tgtUri"])
    events.set_viewport_size(PHONE)
    correction = example.stage("corrected_core_100_1", genes=2)
    expect(events.locator("#rows").get_by_role("link", name=f"handover {correction['token']}")).to_be_visible()
    events.get_by_role("link", name="corrected · gated").click()
    note = events.locator("#answer .note")
    expect(note).to_contain_text(f"Its database was replaced during this run, by handover {correction['token']}")
    expect(note).to_be_in_viewport(ratio=1)
    expect(events.locator("#answer .badge")).to_have_text("running")

    handovers.goto(note.get_by_role("link").get_attribute("href"))
    overlapped = handovers.get_by_role("region", name="Jobs that it has overlapped")
    expect(overlapped.get_by_role("link", name="corrected · gated")).to_have_attribute("href", events.url)
    (example.folder / "corrected.open").touch()
    expect(overlapped.locator(".badge")).to_have_text("failed")
    check(handovers)

    press(events, "Retry…")
    expect(events.get_by_role("dialog")).to_contain_text("The whole process runs again")
    press(events, "Retry")
    expect(events.locator("#answer .badge")).to_have_text("succeeded")
    expect(note).to_have_count(0)
    expect(overlapped.get_by_role("listitem")).to_have_text("corrected · gated (gated) succeeded after a retry")
    handovers.goto("/ui/?database=corrected_core")
    expect(handovers.locator("#rows tr").first).to_contain_text("overlapped 1 job")
    expect(handovers.locator("#rows tr").last).not_to_contain_text("overlapped")
    handovers.goto(f"/ui/handover?token={first['token']}")
    expect(handovers.locator("#answer .note")).to_have_text("A newer handover has since replaced the target.")
    expect(handovers.locator("#answer")).to_contain_text("got the new content")


@pytest.mark.parametrize(("path", "call"), [("/ui/", "overlaps"), ("/ui/handover?token={}", "event-jobs")])
def test_page_blames_a_hanging_event_service_and_not_its_own_server(handovers, example, path, call):
    token = example.stage(f"hung{len(call)}_core_100_1", genes=1)["token"]
    hanging: list[Route] = []
    answer = {"jobs": {}, "missing": "the event service does not answer"}
    handovers.clock.install()
    handovers.add_init_script("AbortSignal.timeout = () => new AbortController().signal")
    handovers.route(f"**/{call}", lambda route: hanging.append(route))
    handovers.goto(path.format(token))
    eventually(lambda: handovers.evaluate("true") and hanging)  # Playwright handles routes only during its calls.
    hanging.pop().fulfill(json=answer)
    expect(handovers.get_by_text(answer["missing"])).to_be_visible()
    handovers.clock.fast_forward(8000)  # The next request hangs, and all other polls get fresh data.
    for _ in range(2):
        with handovers.expect_response("**/v1/status"):
            pass
    expect(handovers.locator("#trouble")).to_be_hidden()
    for route in hanging:
        route.fulfill(json=answer)


def test_no_retry_is_offered_once_a_database_is_superseded(events, handovers, example):
    old = example.stage("superseded_core_100_1", genes=1)
    example.run("fail", "superseded", "FAILED", database_uri=old["tgtUri"])
    with LockdClient(endpoints=[example.endpoint]) as client, client.lock(old["srcUri"]):
        body = {name: old[name] for name in ("srcUri", "tgtUri", "contact", "comment")}
        token = example.handovers.post("/v1/handovers", json=body).json()["handover"]["token"]
        example.handovers.post(f"/v1/handovers/{token}/cancel", json={}).raise_for_status()
    events.get_by_role("link", name="superseded · fail").click()
    handovers.goto(f"/ui/handover?token={token}")
    for page in (events, handovers):
        expect(page.get_by_role("button", name="Retry…")).to_be_visible()
    example.stage("superseded_core_100_2", genes=1)
    for page in (events, handovers):
        expect(page.locator("#todo")).to_contain_text("It cannot be retried: ")
        expect(page.get_by_role("button", name="Retry…")).to_have_count(0)


@PRESENTATION
def test_queued_job_is_found_by_its_species_and_links_to_the_job_ahead(events, example):
    ahead = example.run("endless", "rana_temporaria", "RUNNING")
    queued = example.run("endless", "rana_temporaria", "SUBMITTED")
    for text in ("Rana temporaria", "rana", "R. temporaria"):
        events.get_by_label("Genome").fill("R. arvalis")
        expect(events.get_by_text("No results match this search.")).to_be_visible()
        events.get_by_label("Genome").fill(text)
        expect(events.locator("#rows tr")).to_have_count(2)
    link = events.get_by_role("link", name=f"endless {ahead.rpartition('/')[2]}")
    expect(link).to_be_visible()
    events.locator("#rows th a").first.click()
    expect(events.locator("#answer .badge")).to_have_text("queued")
    link.click()
    expect(events.locator("#answer .badge")).to_have_text("running")
    for path in (queued, ahead):
        example.events.delete(path).raise_for_status()


@PRESENTATION
def test_list_shortens_the_uris_in_a_message(events):
    def serve_one_job(route: Route) -> None:
        job = {"process": "dump", "id": "1", "state": "FAILED", "waitsFor": [], "waitsForLocks": [], "createdMs": "0"}
        route.fulfill(json={"jobs": [job | {"message": "mysql://ann@staging:3306/mus_core_1_1 is gone"}]})

    events.route("**/v1/jobs?*", serve_one_job)
    expect(events.locator(".excerpt")).to_have_text(["…/mus_core_1_1 is gone"])


@PRESENTATION
def test_mistaken_filter_gives_a_message_and_no_old_rows(handovers, events, example):
    for release in ("e100", "99999999999", "0"):
        handovers.get_by_label("Release").fill(release)
        expect(handovers.get_by_text("“Release” must be the number of a release")).to_be_visible()
        expect(handovers.locator("#table")).to_be_hidden()
        handovers.get_by_label("Release").fill("7 ")
        expect(handovers.get_by_text("No results match this search.")).to_be_visible()
    example.run("echo", "filtered", "COMPLETE")
    expect(events.locator("#table")).to_be_visible()
    events.get_by_label("Process").fill("ech")
    expect(events.get_by_text("No results match this search.")).to_be_visible()
    expect(events.locator("#trouble")).to_be_hidden()


@PRESENTATION
def test_list_says_which_jobs_it_could_not_read(events):
    events.route("**/v1/jobs?*", lambda route: route.fulfill(json={"jobs": [], "missing": "the pipeline timed out"}))
    expect(events.get_by_text("This list is not complete: the pipeline timed out")).to_be_visible()


def send_from_document(service: httpx.Client, path: str, folder: Path) -> str:
    """Posts the example that the OpenAPI document has for a path, and returns the successful response."""
    document = service.get("/openapi.json").json()
    media = document["paths"][path]["post"]["requestBody"]["content"]["application/json"]
    given = (
        media.get("example") or document["components"]["schemas"][media["schema"]["$ref"].split("/")[-1]]["examples"][0]
    )
    body = json.dumps(given).replace("/tmp/workflows", str(folder))
    return service.post(path, json=json.loads(body)).raise_for_status().text


def send_from_page(chromium: Browser, service: httpx.Client, path: str, folder: Path) -> str:
    """Does the same in Swagger UI."""
    with looking(chromium, str(service.base_url), ignore_https_errors=True) as page:
        page.goto("/apidocs")
        operation = page.locator(".opblock-post").filter(has=page.locator(f'[data-path="{path}"]'))
        operation.locator(".opblock-summary-control").click()
        operation.get_by_role("button", name="Try it out").click()
        body = operation.locator("textarea")
        body.fill(body.input_value().replace("/tmp/workflows", str(folder)))
        operation.get_by_role("button", name="Execute").click()
        expect(operation.locator(".live-responses-table tbody .response-col_status")).to_have_text("200")
        return operation.locator(".live-responses-table").inner_text()


IN_SWAGGER_UI = pytest.mark.long("sends an example through Swagger UI, which the gate sends directly")


@pytest.fixture
def send_example(request: pytest.FixtureRequest, chromium: Browser) -> Callable[[httpx.Client, str, Path], str]:
    return partial(send_from_page, chromium) if request.param == "page" else send_from_document


@pytest.mark.parametrize(
    ("send_example", "path"),
    [("page", "/v1/jobs"), ("document", "/jobs"), pytest.param("page", "/jobs", marks=IN_SWAGGER_UI)],
    indirect=["send_example"],
)
def test_example_event_of_the_api_documentation_succeeds(send_example, example, path):
    before = len(example.jobs("homo_sapiens"))
    assert "dump_genes" in send_example(example.events, path, example.folder)
    assert len(example.jobs("homo_sapiens")) == before + 1
    eventually(lambda: example.jobs("homo_sapiens")[0]["completedMs"] != "0")
    assert example.jobs("homo_sapiens")[0]["state"] == "COMPLETE"


@pytest.mark.parametrize("path", ["/v1/handovers", "/jobs"])
@pytest.mark.parametrize("send_example", ["document", pytest.param("page", marks=IN_SWAGGER_UI)], indirect=True)
def test_example_handover_of_the_api_documentation_succeeds_in_the_folder_of_the_manual(send_example, example, path):
    send_example(example.handovers, path, example.folder)
    newest = "/v1/handovers?contact=me@example.org&pageSize=1"
    eventually(lambda: example.handovers.get(newest).json()["handovers"][0]["state"] == "SUCCEEDED")


@PRESENTATION
def test_api_documentation_breaks_no_word_on_a_phone(handovers):
    handovers.set_viewport_size(PHONE)
    handovers.goto("/apidocs")
    expect(handovers.get_by_text("Submits a database")).to_be_visible()
    assert split_words(handovers) == []
