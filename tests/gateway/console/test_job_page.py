"""Tests what the page of a scheduled job says, and how an operator cancels, pauses, resumes and removes it there."""

import base64
import re
import shlex
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote

import pytest
from playwright.sync_api import Page, Route, expect

from lockd.history.schedulers import SCHEDULER_AGENT
from tests.gateway.console.browsing import ODD_NAMES, PHONE, PRESENTATION, Nodes, check, fill, lose_response, press, row
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.usefixtures("client")

DAY_MS = 86_400_000
JOB = "ops/report"
DAILY: dict[str, Any] = {"schedule": "@daily", "dueInMs": DAY_MS}
WORKER = base64.b64encode(b"j" * 16).decode()


@pytest.fixture(autouse=True)
def no_job_left(node: Nodes, client: Any) -> Iterator[None]:
    yield
    for holder in client.holders(JOB):
        node.post("unlock", token=holder.token, force=True)
    node.post("periodic-jobs/resume", name=JOB)
    client.forget_job(JOB)
    for record in client.runs(JOB):
        client.forget_run(JOB, record.key)


def start(node: Nodes, key: str, **fields: Any) -> Any:
    return node.post(
        "lock", **{"name": JOB, "mode": "ONCE", "key": key, "owner": "cron@web1", "ttlMs": DAY_MS} | fields
    )


def as_worker(sequence: int) -> dict[str, object]:
    return {"client": WORKER, "sequence": sequence, "notAfterMs": 2**52}


def test_operator_finds_a_hung_job_from_the_first_page_and_cancels_pauses_and_resumes_it(page: Page, node: Nodes):
    due_at_once = {"schedule": "* * * * *", "dueInMs": 1, "allowanceMs": 1}
    token = start(node, "04:00", inUse=True, request=as_worker(1), **due_at_once)["token"]
    page.set_viewport_size(PHONE)
    page.goto("/ui/")
    attention = page.locator("#attention-jobs li").filter(has_text=JOB)
    expect(attention).to_contain_text(re.compile("running for .*overdue"))
    attention.get_by_role("link").click()
    card, notice = page.get_by_role("region", name="Scheduled job"), page.locator("#notices")
    expect(card).to_contain_text("Run 04:00 has been running on cron@web1")

    card.get_by_role("button", name="Cancel the run…").click()
    fill(page, {"Reason": ODD_NAMES[0], "Your name": "ann"})
    press(page, "Stop the run")
    expect(card).to_contain_text(f"is stopping on cron@web1. It was cancelled by ann: {ODD_NAMES[0]}")
    node.post("unlock", token=token, request=as_worker(2))
    expect(notice).to_contain_text("Run 04:00 was cancelled. cron@web1 confirmed that it has stopped.")
    expect(page.locator("#failure")).to_contain_text("The last run was cancelled by ann")
    assert start(node, "04:00", **due_at_once)["outcome"] == "ATTEMPTS_EXHAUSTED"

    press(page, "Pause…")
    fill(page, {"Pause for": "2", "Reason": "disk swap"})
    lose_response(page, "**/v1/periodic-jobs/pause")
    press(page, "Pause")
    expect(page.get_by_role("dialog")).to_contain_text("It is not known whether")
    assert start(node, "04:01", **due_at_once)["outcome"] == "ATTEMPTS_EXHAUSTED"
    press(page, "Pause")
    expect(card).to_contain_text(re.compile(r"This job is paused until .*by ann: disk swap"))
    expect(page.locator("#runs tr").first).to_contain_text("04:01skippedpaused by ann: disk swap")
    check(page)
    page.goto("/ui/jobs")
    expect(row(page, JOB)).to_contain_text(re.compile("pauseduntil .*by ann: disk swap"))

    page.get_by_role("link", name=JOB).click()
    press(page, "Resume…")
    press(page, "Resume")
    expect(notice).to_contain_text(f"{JOB} was resumed.")
    assert start(node, "04:02", **due_at_once)["outcome"] == "GRANTED"
    expect(page.locator("#history tr")).to_contain_text(
        ["resumed the job", re.compile(r"paused the job for 2\sh: disk swap"), "cancelled run 04:00"]
    )


def test_page_of_an_overdue_job_says_so_and_removes_a_retired_one(page: Page, node: Nodes):
    node.post("unlock", token=start(node, "1", periodMs=1000, allowanceMs=1)["token"], succeeded=True)
    page.goto(f"/ui/lock?name={JOB}")
    card = page.get_by_role("region", name="Scheduled job")
    expect(card).to_contain_text("This job has been overdue since")
    expect(card).to_contain_text("No host has started it since its last success.")
    press(page, "Remove the job…")
    expect(page.get_by_role("dialog")).to_contain_text("lockd cron that still has it puts it back within a minute")
    press(page, "Remove")
    expect(page.locator("#notices")).to_contain_text("was removed from the scheduled jobs")
    expect(card).to_be_hidden()


def test_failure_says_whether_attempts_are_left(page: Page, node: Nodes):
    for outlook in ("The run has 1 attempt left.", "Its attempts are used up, so this run is not attempted again"):
        node.post("unlock", token=start(node, "v1", maxAttempts=2)["token"])
        page.goto(f"/ui/lock?name={JOB}")
        expect(page.locator("#failure")).to_contain_text(outlook)
    expect(page.get_by_role("button", name="Cancel the run…")).to_have_count(0)


def test_cancelling_a_run_that_has_just_succeeded_changes_nothing(page: Page, node: Nodes):
    token = start(node, "v1")["token"]
    page.goto(f"/ui/lock?name={JOB}")
    page.locator("#todo").get_by_role("button", name="Cancel the run…").click()
    node.post("unlock", token=token, succeeded=True)
    fill(page, {"Reason": "it hangs", "Your name": "ann"})
    press(page, "Stop the run")
    expect(page.locator("#notices")).to_contain_text("Run v1 has succeeded, so it was not cancelled.")


def test_holder_of_a_run_that_may_overlap_is_cancelled_under_its_jobs_name(page: Page, node: Nodes, client: Any):
    start(node, "1", periodMs=DAY_MS, overlap=True)
    page.goto(f"/ui/lock?name={JOB}@1")
    page.locator("#todo").get_by_role("button", name="Cancel the run…").click()
    fill(page, {"Reason": "it hangs", "Your name": "ann"})
    press(page, "Stop the run")
    expect(page.locator("#notices")).to_contain_text("Run 1 was cancelled.")
    assert all(record.cancelled for record in client.runs(JOB))


def test_job_is_not_offered_for_removal_while_it_runs_or_is_paused(page: Page, node: Nodes, client: Any):
    token, card = start(node, "1", periodMs=DAY_MS)["token"], page.get_by_role("region", name="Scheduled job")
    page.goto(f"/ui/lock?name={JOB}")
    expect(card).to_contain_text("Run 1 has been running")
    expect(card.get_by_role("button", name="Remove the job…")).to_have_count(0)

    node.post("unlock", token=token, succeeded=True)
    client.pause_job(JOB, 3600, reason="disk swap")
    page.reload()
    expect(card).to_contain_text("A paused job cannot be removed, because that would end its pause")
    expect(card.get_by_role("button", name="Remove the job…")).to_have_count(0)


def submit_twice(page: Page, path: str, verb: str, meanwhile: Callable[[], object]) -> None:
    """Submits the open dialog, loses the response, lets someone else act, and submits it again."""
    lose_response(page, f"**/v1/{path}")
    press(page, verb)
    expect(page.get_by_role("dialog")).to_contain_text("It is not known whether")
    meanwhile()
    press(page, verb)
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_cancellation_that_is_submitted_again_spares_a_later_attempt(page: Page, node: Nodes, client: Any):
    def run_again() -> None:
        client.forget_run(JOB, "v1")
        start(node, "v1")

    node.post("unlock", token=start(node, "v1")["token"])
    page.goto(f"/ui/lock?name={JOB}")
    page.locator("#failure").get_by_role("button", name="Cancel the run…").click()
    fill(page, {"Reason": "bad input", "Your name": "ann"})
    submit_twice(page, "runs/cancel", "Stop its retries", run_again)
    assert client.run_record(JOB, "v1").cancelled is None


def test_pause_that_is_submitted_again_keeps_a_later_resumption(page: Page, node: Nodes, client: Any):
    node.post("unlock", token=start(node, "1", periodMs=DAY_MS)["token"], succeeded=True)
    page.goto(f"/ui/lock?name={JOB}")
    press(page, "Pause…")
    fill(page, {"Pause for": "2", "Reason": "disk swap", "Your name": "ann"})
    submit_twice(page, "periodic-jobs/pause", "Pause", lambda: client.resume_job(JOB))
    assert not client.periodic_jobs(JOB)[0].paused


def test_resumption_that_is_submitted_again_keeps_a_later_pause(page: Page, node: Nodes, client: Any):
    node.post("unlock", token=start(node, "1", periodMs=DAY_MS)["token"], succeeded=True)
    client.pause_job(JOB, 3600, reason="disk swap")
    page.goto(f"/ui/lock?name={JOB}")
    press(page, "Resume…")
    fill(page, {"Your name": "ann"})
    submit_twice(page, "periodic-jobs/resume", "Resume", lambda: client.pause_job(JOB, 3600, reason="another disk"))
    assert client.periodic_jobs(JOB)[0].paused


def wait_in_line(node: Nodes, client: Any, pool: ThreadPoolExecutor, key: str, **fields: Any) -> None:
    pool.submit(start, node, key, waitMs=int(1000 * TIMEOUT_S), **fields)
    eventually(lambda: client.get(JOB).waiters_count)


@PRESENTATION
def test_dialog_that_cancels_a_run_warns_that_a_later_one_is_waiting(page: Page, node: Nodes, client: Any):
    start(node, "04:00", **DAILY)
    with ThreadPoolExecutor(1) as pool:
        wait_in_line(node, client, pool, "05:00", **DAILY)
        page.goto(f"/ui/lock?name={JOB}")
        page.locator("#job").get_by_role("button", name="Cancel the run…").click()
        expect(page.get_by_role("dialog")).to_contain_text(
            "Run 05:00 is waiting, and starts when this one has stopped. To prevent that, pause the job first."
        )
        client.pause_job(JOB, 3600, reason="it hangs")


@PRESENTATION
def test_pages_that_leave_out_a_standby_say_so(page: Page, node: Nodes, client: Any):
    token = start(node, "04:00", **DAILY)["token"]
    with ThreadPoolExecutor(1) as pool:
        wait_in_line(node, client, pool, "04:00", owner="cron@web2", **DAILY)
        for path in "", f"report?prefix={JOB}", f"timeline?name={JOB}":
            page.goto(f"/ui/{path}")
            expect(page.locator("#standbys")).to_contain_text(re.compile(r"leaves out \d+ waits? of standby hosts"))
        node.post("unlock", token=token, succeeded=True)
    page.goto(f"/ui/lock?name={JOB}")
    expect(page.locator("#history tr").first).to_contain_text(re.compile("cron@web1.*succeeded"))


@PRESENTATION
def test_history_gives_a_schedulers_run_one_row_that_leads_to_its_hold(page: Page, node: Nodes, client: Any):
    name = "ops/condensed"
    token = start(node, "04:00", name=name, agent=f"{SCHEDULER_AGENT}1", **DAILY)["token"]
    ticket = node.post("take-over", token=token, agent=SCHEDULER_AGENT, ttlMs=DAY_MS)["token"]
    token = node.post("take-over", token=ticket, owner="run@web1", ttlMs=DAY_MS)["token"]
    node.post("renew", token=token, failure="FAILURE_EXIT_CODE", failureCode=3)
    node.post("unlock", token=token)
    client.forget_job(name)
    client.forget_run(name, "04:00")
    page.goto(f"/ui/lock?name={name}")
    expect(page.locator("#history tr")).to_have_text([re.compile("run@web1.*failed: exit code 3.*run 04:00")])
    page.locator("#history").get_by_role("link").click()
    expect(page.get_by_role("region", name="Details")).to_contain_text(f"run@web1 held {name}")


@PRESENTATION
def test_card_keeps_the_overlapping_run_that_was_not_cancelled(page: Page, node: Nodes, client: Any):
    for key in "123":
        start(node, key, overlap=True, **DAILY)
    page.goto(f"/ui/lock?name={JOB}")
    card = page.get_by_role("region", name="Scheduled job")
    expect(card.get_by_role("button", name="Cancel")).to_have_text([f"Cancel run {key}…" for key in "123"])
    for key in "23":
        client.cancel_run(JOB, key, reason="it hangs")
    expect(card.get_by_role("button", name="Cancel")).to_have_text(["Cancel the run…"])
    expect(card).to_contain_text("Run 1 has been running")
    expect(card.get_by_role("button", name="Remove the job…")).to_have_count(0)


@PRESENTATION
def test_pages_lead_with_the_oldest_of_many_overlapping_runs_and_count_the_others(page: Page, node: Nodes):
    def age_first_run(route: Route) -> None:
        found = route.fetch().json()
        found["holders"][0]["acquiredMs"] = str(int(found["clockMs"]) - DAY_MS)
        route.fulfill(json=found)

    for key in range(1, 14):
        start(node, str(key), overlap=True, schedule="* * * * *", dueInMs=1, allowanceMs=1)
    page.route("**/v1/locks/*", age_first_run)
    page.goto("/ui/")
    expect(page.locator("#attention-jobs")).to_contain_text("13 runs going on, the oldest for 1 d")
    page.unroute_all(behavior="ignoreErrors")
    page.locator("#attention-jobs a").click()
    card = page.get_by_role("region", name="Scheduled job")
    expect(card.get_by_role("button", name="Cancel")).to_have_text([f"Cancel run {key}…" for key in range(1, 11)])
    expect(card).to_contain_text("3 more runs are going on.")


@PRESENTATION
def test_lists_show_a_failure_or_cancellation_beside_a_state_that_matters_more(page: Page, node: Nodes, client: Any):
    def expect_on_both_lists(badges: list[str]) -> None:
        for path, line in ("", page.locator("#attention-jobs li")), ("jobs", row(page, JOB)):
            page.goto(f"/ui/{path}")
            expect(line.locator(".badge")).to_have_text(badges)
            expect(line).to_contain_text("cancelled by ann: it hangs")
            expect(page.locator(".summary").get_by_text("1 failed")).to_be_visible()

    start(node, "04:00", schedule="* * * * *", dueInMs=1, allowanceMs=1)
    client.cancel_run(JOB, "04:00", reason="it hangs", owner="ann")
    expect_on_both_lists(["overdue", "failed"])
    client.pause_job(JOB, 3600, reason="disk swap")
    expect_on_both_lists(["paused", "failed"])


@PRESENTATION
def test_card_leads_with_the_command_that_repeats_a_run_until_the_job_is_retired(page: Page, node: Nodes, client: Any):
    name = "ann's report; true"
    start(node, "04:00", name=name, **DAILY)
    client.cancel_run(name, "04:00", reason="it hangs")
    page.goto(f"/ui/lock?name={quote(name)}")
    card = page.locator("#failure")
    assert shlex.split(card.locator(".command").inner_text()) == ["lockd", "cron", "CRONTAB", "--run", name]
    expect(card).not_to_contain_text("admin")
    client.forget_job(name)
    page.reload()
    expect(card).to_contain_text("The last run was cancelled")
    expect(card).not_to_contain_text("lockd cron")

    node.post("unlock", token=start(node, "04:00", **DAILY)["token"])
    page.goto(f"/ui/lock?name={JOB}")
    expect(card).to_contain_text(f"--run {JOB}")
    expect(card.locator("button.main")).to_have_count(0)


@PRESENTATION
def test_skipped_run_has_no_attempt_on_its_card_or_in_the_table(page: Page, node: Nodes, client: Any):
    declare(node, DAY_MS)
    client.pause_job(JOB, 3600, reason="disk swap")
    start(node, "04:00", **DAILY)
    client.resume_job(JOB)
    client.forget_job(JOB)
    page.goto(f"/ui/lock?name={JOB}")
    expect(page.locator("#runs [data-label=Attempts]")).to_have_text("0")
    expect(page.locator("#failure")).to_contain_text(re.compile("Run 04:00 was skipped on .*, without an attempt"))


@PRESENTATION
def test_failed_run_of_a_paused_job_stays_failed_and_is_not_promised_to_run(page: Page, node: Nodes, client: Any):
    node.post("unlock", token=start(node, "04:00", **DAILY)["token"])
    until = client.pause_job(JOB, 366 * DAY_MS / 1000, reason="disk swap").pause.until
    with_year = re.compile(rf"paused until \w+ \d+, {time.localtime(until).tm_year}")
    page.goto(f"/ui/lock?name={JOB}")
    expect(page.locator("#failure")).to_contain_text("No host tries again while the job is paused.")
    start(node, "04:00", **DAILY)
    page.reload()
    expect(page.locator("#runs tr")).to_contain_text("04:00failedretry skipped, paused by")
    expect(page.locator("#job")).to_contain_text(with_year)

    press(page, "Change the pause…")
    expect(page.get_by_role("dialog")).to_contain_text(with_year)
    press(page, "Cancel")
    page.locator("#failure").get_by_role("button", name="Allow to run again…").click()
    expect(page.get_by_role("dialog")).to_contain_text("callers are still skipped")
    press(page, "Allow")
    expect(page.locator("#failure")).to_contain_text(re.compile("may run again.*callers are still skipped"))


@PRESENTATION
def test_second_admin_to_cancel_a_run_learns_of_the_first(page: Page, node: Nodes, client: Any):
    start(node, "v1")
    page.goto(f"/ui/lock?name={JOB}")
    page.locator("#todo").get_by_role("button", name="Cancel the run…").click()
    client.cancel_run(JOB, "v1", reason="wrong input", owner="bo")
    fill(page, {"Reason": "it hangs", "Your name": "ann"})
    press(page, "Stop the run")
    expect(page.locator("#notices")).to_contain_text("Run v1 had already been cancelled by bo: wrong input.")


def test_run_is_not_forgotten_if_it_was_cancelled_while_the_dialog_was_open(page: Page, node: Nodes, client: Any):
    node.post("unlock", token=start(node, "v1")["token"])
    page.goto(f"/ui/lock?name={JOB}")
    page.locator("#failure").get_by_role("button", name="Allow to run again…").click()
    client.cancel_run(JOB, "v1", reason="wrong input")
    press(page, "Allow")
    expect(page.locator("#notices")).to_contain_text("Nothing was changed.")
    assert client.run_record(JOB, "v1").state == "cancelled"


def declare(node: Nodes, due_in_ms: int) -> None:
    times = {"dueInMs": due_in_ms, "dueUnixMs": int(1000 * time.time()) + due_in_ms, "gapMs": DAY_MS, "allowanceMs": 1}
    node.post("periodic-jobs", jobs=[{"name": JOB, "schedule": "@daily", **times}])


@PRESENTATION
def test_job_that_has_not_run_is_found_paused_and_resumed(page: Page, node: Nodes):
    declare(node, DAY_MS)
    page.goto("/ui/jobs")
    expect(row(page, JOB).locator("td")).to_contain_text(["not yet run", "in ", "none recorded", "none yet"])
    page.get_by_role("link", name=JOB).click()
    card = page.get_by_role("region", name="Scheduled job")
    expect(card).to_contain_text("This scheduled job has not run yet.")
    expect(page.locator("#failure")).to_be_hidden()
    press(page, "Pause…")
    fill(page, {"Pause for": "2", "Reason": "disk swap", "Your name": "ann"})
    press(page, "Pause")
    press(page, "Resume…")
    press(page, "Resume")
    expect(card).to_contain_text("This scheduled job has not run yet.")


@PRESENTATION
def test_overdue_job_that_has_not_run_is_not_said_to_have_failed(page: Page, node: Nodes):
    declare(node, 1)
    page.goto("/ui/")
    attention = page.locator("#attention-jobs li").filter(has_text=JOB)
    expect(attention).to_contain_text(re.compile("not yet run.*overdue"))
    attention.get_by_role("link").click()
    expect(page.locator("#job")).to_contain_text("It has never been started. Check its scheduler")


def test_history_says_who_undid_a_cancellation(page: Page, node: Nodes, client: Any):
    start(node, "v1")
    client.cancel_run(JOB, "v1", reason="wrong input")
    page.goto(f"/ui/lock?name={JOB}")
    page.locator("#failure").get_by_role("button", name="Allow to run again…").click()
    fill(page, {"Your name": "cy"})
    press(page, "Allow")
    expect(page.locator("#history tr").first).to_contain_text(re.compile("^cy.*undid the cancellation of run v1"))
