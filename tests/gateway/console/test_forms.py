"""Tests that the console's forms do their work once, say what has happened, and explain mistakes."""

import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
from playwright.sync_api import Browser, Page, expect

from lockd_client import EventKind, LockdClient
from tests.gateway.console.browsing import (
    PHONE,
    PRESENTATION,
    Nodes,
    check,
    fill,
    hold_back,
    looking,
    lose_response,
    press,
    row,
)

pytestmark = pytest.mark.usefixtures("client")

DAY_MS = 86_400_000


def open_acquire(page: Page, name: str) -> None:
    page.goto("/ui/locks")
    press(page, "Acquire a lock…")
    fill(page, {"Lock": name, "Your name": "ann"})


def expect_error(page: Page, text: str) -> None:
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(text)


def expect_notice(page: Page, text: str) -> None:
    expect(page.locator("#notices")).to_contain_text(text)


def test_acquire_that_is_submitted_again_gets_its_own_earlier_hold(page: Page, client: LockdClient) -> None:
    lose_response(page, "**/v1/lock")
    page.route("**/v1/cancel", lambda route: route.abort())
    open_acquire(page, "again")
    press(page, "Acquire")
    expect_error(page, "It is not known whether the request took effect.")
    (holder,) = client.holders("again")
    fill(page, {"Lock": "other"})
    press(page, "Acquire")
    expect_error(page, "Your earlier submission did arrive, with other values.")
    fill(page, {"Lock": "again"})
    press(page, "Acquire")
    expect_notice(page, "You hold again.")
    assert [each.token for each in client.list()] == [holder.token]


def test_acquire_without_a_response_is_cancelled_and_can_be_repeated(page: Page, client: LockdClient) -> None:
    lose_response(page, "**/v1/lock")
    open_acquire(page, "undone")
    press(page, "Acquire")
    expect_error(page, "No answer arrived, so the request was cancelled.")
    assert not client.IsLocked("undone")
    press(page, "Acquire")
    expect_notice(page, "You hold undone.")


@PRESENTATION
def test_acquire_keeps_its_input_after_a_failure_and_says_that_it_waits(page: Page, node: Nodes) -> None:
    token = node.post("lock", name="busy", owner="bob")["token"]
    open_acquire(page, "busy")
    press(page, "Acquire")
    expect_error(page, "The lock was not acquired. It is held by bob.")
    page.get_by_label("If the lock is held").select_option(label="wait up to 10 minutes")
    press(page, "Acquire")
    expect(page.get_by_role("dialog")).to_contain_text("Waiting for the lock, for up to 10 min")
    expect(row(page, "busy")).to_contain_text("1 waiting")
    page.keyboard.press("Escape")
    expect_notice(page, "You did not acquire busy.")
    node.post("unlock", token=token)
    expect(page.get_by_text("No locks are held.")).to_be_visible()


@PRESENTATION
def test_closing_a_form_during_its_submission_still_reports_the_outcome(page: Page) -> None:
    page.goto("/ui/quotas")
    press(page, "Set a size…")
    fill(page, {"Semaphore": "é" * 300, "Slots": "2"})
    send = hold_back(page, "**/v1/sizes")
    press(page, "Set the size")
    press(page, "Cancel")
    expect_notice(page, "This was already sent.")
    send()
    expect_notice(page, "“Semaphore” has 600 bytes; the limit is 512.")
    press(page, "Back to the form")
    expect(page.get_by_label("Slots", exact=True)).to_have_value("2")
    fill(page, {"Semaphore": "late", "Slots": "0"})
    send = hold_back(page, "**/v1/sizes")
    press(page, "Set the size")
    page.keyboard.press("Escape")
    expect_notice(page, "This was already sent.")
    send()
    expect_notice(page, "late no longer has a size.")


def test_pasted_text_is_trimmed_or_refused_with_its_cause(page: Page, client: LockdClient) -> None:
    open_acquire(page, "")
    for name, error in {
        "   ": "“Lock” is required.",
        "night\u200bly": "“Lock” contains the invisible character U+200B.",
        "x" * 513: "“Lock” has more than 512 characters.",
    }.items():
        fill(page, {"Lock": name})
        press(page, "Acquire")
        expect_error(page, error)
    fill(page, {"Lock": "\ufeffnightly "})
    press(page, "Acquire")
    expect_notice(page, "You hold nightly.")
    assert [each.name for each in client.list()] == ["nightly"]
    page.get_by_label("Name begins with").fill("nightly ")
    expect(page).to_have_url("/ui/locks?prefix=nightly")
    page.get_by_role("link", name="nightly", exact=True).click()
    press(page, "Break by force…")
    fill(page, {"Reason": "  "})
    press(page, "Break the lock")
    expect_error(page, "“Reason” is required.")


def test_name_that_the_page_has_filled_in_is_not_trimmed(page: Page, client: LockdClient) -> None:
    page.goto("/ui/lock?name=spaced%20")
    press(page, "Acquire…")
    fill(page, {"Your name": "ann"})
    press(page, "Acquire")
    expect_notice(page, "You hold")
    assert client.IsLocked("spaced ")


@PRESENTATION
def test_mistake_in_a_search_replaces_its_results(page: Page, client: LockdClient) -> None:
    client.Lock("shown")
    page.goto("/ui/locks")
    for text, error in {"a\u200bb": "contains the invisible character", "é" * 300: "has 600 bytes"}.items():
        page.get_by_label("Name begins with").fill("")
        expect(row(page, "shown")).to_be_visible()
        page.get_by_label("Name begins with").fill(text)
        expect(page.locator("body")).to_contain_text(f"“Name begins with” {error}")
        expect(row(page, "shown")).to_be_hidden()


@PRESENTATION
def test_period_in_the_future_is_refused_in_the_words_of_the_form(page: Page) -> None:
    page.goto("/ui/report")
    page.get_by_label("Period", exact=True).select_option(label="Custom")
    page.get_by_label("From", exact=True).fill("2999-01-01T00:00")
    expect(page.locator("#period-error")).to_contain_text("“From” must be in the past.")
    tomorrow = int(1000 * time.time()) + DAY_MS
    page.goto(f"/ui/timeline?from={tomorrow}&until={tomorrow + 1000}")
    expect(page.locator("#trouble")).to_contain_text("“From” must be in the past.")


def test_quota_form_explains_bad_numbers_and_removes_a_cleared_limit(
    page: Page, node: Nodes, client: LockdClient
) -> None:
    node.post("quotas", prefix="few/", holds=5, waiters=7)
    page.goto("/ui/quotas")
    row(page, "few/").get_by_role("button", name="Change…").click()
    for number in ("e100", "99999999999", "1.5", "-1"):
        fill(page, {"Held locks": ""})
        page.get_by_label("Held locks").press_sequentially(number)
        press(page, "Save")
        expect_error(page, "“Held locks” must be a whole number from 0 to 4,294,967,295.")
    fill(page, {"Held locks": "", "Waiters": "1e1"})
    page.route("**/v1/quotas", lambda route: route.abort() if route.request.method == "POST" else route.continue_())
    press(page, "Save")
    expect_error(page, "It is not known whether")
    (quota,) = [each for each in client.list_quotas() if each.prefix == "few/"]
    assert quota.holds
    assert quota.waiters
    page.unroute("**/v1/quotas")
    lose_response(page, "**/v1/quotas")
    press(page, "Save")
    expect_error(page, "It is not known whether")
    press(page, "Save")
    expect(row(page, "few/").locator("td")).to_contain_text(["no limit", "0 of 10"])
    row(page, "few/").get_by_role("button", name="Remove…").click()
    press(page, "Remove")
    expect_notice(page, "The quota was removed.")


def test_quota_that_is_saved_again_keeps_a_later_change(page: Page, node: Nodes, client: LockdClient) -> None:
    node.post("quotas", prefix="later/", holds=5)
    page.goto("/ui/quotas")
    row(page, "later/").get_by_role("button", name="Change…").click()
    fill(page, {"Held locks": "6"})
    lose_response(page, "**/v1/quotas")
    press(page, "Save")
    expect_error(page, "It is not known whether")
    node.post("quotas", prefix="later/", holds=7)
    press(page, "Save")
    expect_notice(page, "The quota was saved.")
    assert [each.holds.most for each in client.list_quotas() if each.prefix == "later/" and each.holds] == [7]
    row(page, "later/").get_by_role("button", name="Remove…").click()
    press(page, "Remove")
    expect_notice(page, "The quota was removed.")


def test_release_is_offered_only_where_it_is_a_normal_release(page: Page, client: LockdClient) -> None:
    with client.lock("working"):
        page.goto("/ui/lock?name=working")
        expect(page.locator("#todo button")).to_contain_text(["Ask to release…", "Break by force…"])
        expect(page.get_by_role("button", name="Release as owner…")).to_have_count(0)
    client.freeze("iced/", reason="upkeep")
    page.goto("/ui/lock?name=iced/")
    press(page, "Release iced/ as owner…")
    press(page, "Release")
    expect_notice(page, "iced/ was released.")
    assert client.history("iced/").entries[0].end is EventKind.RELEASED


@PRESENTATION
def test_list_keeps_its_page_until_that_becomes_empty(page: Page, node: Nodes, client: LockdClient) -> None:
    for number in range(50):
        client.Lock(f"many/{number}")
    last = node.post("lock", name="many/last")["token"]
    page.goto("/ui/locks?prefix=many/")
    press(page, "Next")
    page.get_by_role("link", name="many/last").click()
    expect(page.get_by_text("has held this lock")).to_be_visible()
    page.go_back()
    expect(page.locator("#rows tr")).to_have_count(1)
    node.post("unlock", token=last)
    expect(page.locator("#rows tr")).to_have_count(50)
    page.goto("/ui/jobs?find=nothing")
    expect(page.get_by_text("No jobs match this search.")).to_be_visible()
    expect(page.get_by_text("No scheduled jobs were found.")).to_be_hidden()


@PRESENTATION
def test_page_says_that_its_data_is_old_while_a_response_is_late(page: Page) -> None:
    """The request never times out here, because its failure would also make the page say so."""
    page.add_init_script("AbortSignal.timeout = () => new AbortController().signal")
    page.goto("/ui/locks")
    expect(page.locator("#health")).to_be_visible()
    send = hold_back(page, "**/v1/diagnosis")
    expect(page.locator("#trouble")).to_contain_text("The data shown is")
    expect(page.locator("#health")).to_be_hidden()
    check(page)
    send()
    expect(page.locator("#trouble")).to_be_hidden()
    expect(page.locator("#health")).to_be_visible()


@PRESENTATION
def test_one_slow_response_does_not_delay_the_next_poll(page: Page) -> None:
    page.goto("/ui/sessions")
    expect(page.get_by_text("No sessions")).to_be_visible()
    pauses = page.evaluate("""async () => {
        const { live } = await import("./files/frame.js");
        const [pauses, now, later] = [[], performance.now, setTimeout];
        let [time, took] = [0, 0];
        performance.now = () => time;
        window.setTimeout = (_, ms) => pauses.push(ms);
        const reload = live(() => (time += took), () => {}, 1000);
        await null;
        for (took of [3000, 0, 3000, 3000]) await reload();
        [performance.now, window.setTimeout] = [now, later];
        return pauses.slice(-4);
    }""")
    assert pauses == [1000, 1000, 1000, 10_000]


@pytest.fixture
def job(client: LockdClient) -> Iterator[str]:
    """Yields the name for a scheduled job, and forgets that afterwards."""
    yield "forms/job"
    client.forget_job("forms/job")


def attempt(node: Nodes, name: str, key: str, period_ms: int = DAY_MS, *, succeeded: bool = False) -> None:
    token = node.post("lock", name=name, mode="ONCE", key=key, owner="web1", periodMs=period_ms, ttlMs=DAY_MS)["token"]
    if not succeeded:
        node.post("renew", token=token, failure="FAILURE_EXIT_CODE", failureCode=3)
    node.post("unlock", token=token, succeeded=succeeded)


def test_failed_job_leads_with_its_failure_and_can_be_allowed_to_run_again(
    page: Page, node: Nodes, client: LockdClient, job: str
) -> None:
    attempt(node, job, "monday")
    page.set_viewport_size(PHONE)
    page.goto(f"/ui/lock?name={job}")
    first = page.get_by_role("region").first
    expect(first).to_contain_text("The last run failed: exit code 3.")
    expect(first).to_contain_text("lockd runs forget")
    check(page)
    first.get_by_role("button", name="Allow to run again…").click()
    lose_response(page, "**/v1/runs?*")
    press(page, "Allow")
    expect_error(page, "It is not known whether")
    press(page, "Allow")
    expect_notice(page, "monday may run again.")
    expect(first).to_contain_text("may run again")
    assert list(client.runs(job)) == []
    page.goto("/ui/jobs")
    expect(row(page, job)).to_contain_text("may run again")


def test_allowing_a_run_again_keeps_a_success_that_came_later(
    page: Page, node: Nodes, client: LockdClient, job: str
) -> None:
    attempt(node, job, "tuesday")
    page.goto(f"/ui/lock?name={job}")
    page.locator("#failure").get_by_role("button", name="Allow to run again…").click()
    attempt(node, job, "tuesday", succeeded=True)
    press(page, "Allow")
    expect_notice(page, "has been attempted again or cancelled in the meantime. Nothing was changed.")
    expect(page.locator("#failure")).to_be_hidden()
    assert client.forget_run(job, "tuesday")


def test_job_with_a_period_is_next_due_at_a_time_whose_zone_is_named(chromium: Browser, node: Nodes, job: str) -> None:
    year = datetime.now(UTC).year + 1
    with looking(chromium, node.url(), timezone_id="Asia/Tokyo", locale="en-US") as page:
        for key, period_ms, due in (
            (f"{year}-03-29T10:00Z/1h", DAY_MS // 24, r"^Mar 29, \d{4}, 20:00\sGMT\+9in "),
            (f"{year}-03-29/1d", DAY_MS, r"^by .*, \d\d:\d\d\sGMT\+9in (23\sh|1\sd)"),  # Its key has no zone.
        ):
            attempt(node, job, key, period_ms, succeeded=True)
            page.goto("/ui/jobs")
            expect(row(page, job).locator("[data-label='Next due']")).to_have_text(re.compile(due))


def test_closing_a_session_records_who_did_it_and_why(page: Page, node: Nodes) -> None:
    session = node.post("sessions", owner="idler", ttlMs=DAY_MS // 24)["sessionId"]
    node.post("lock", name="in-session", sessionId=session)
    page.goto("/ui/sessions?owner=idler")
    press(page, "Close…")
    press(page, "Close the session")
    expect_error(page, "“Reason” is required.")
    fill(page, {"Reason": "host retired", "Your name": "ann"})
    press(page, "Close the session")
    expect_notice(page, "The session of idler was closed.")
    page.goto("/ui/lock?name=in-session")
    expect(page.locator("#history")).to_contain_text("broken by ann: host retired")


@PRESENTATION
def test_page_of_a_lock_shows_the_broken_tree_locks_that_covered_it(page: Page, node: Nodes) -> None:
    def hold() -> str:
        return str(node.post("lock", name="copse/", mode="EXCLUSIVE_TREE", owner="bob")["token"])

    token = hold()
    page.goto("/ui/lock?name=copse/oak")
    expect(page.locator("#holders")).to_contain_text("bob")
    node.post("unlock", token=token, force=True, reason="bob is away", owner="ann")
    expect(page.locator("#trees tr")).to_contain_text(re.compile("^bobcopse/.*broken by ann: bob is away"))
    for _ in range(6):  # The timeline merges these, and they are more than the table shows.
        node.post("unlock", token=hold())
    page.reload()
    expect(page.locator("#trees tr")).to_have_count(5)
    expect(page.locator("#trees tr").last).to_contain_text("broken by ann: bob is away")


def test_console_does_not_offer_to_close_the_session_of_another_identity(page: Page) -> None:
    session = {"sessionId": "1", "leaseRemainingMs": "9000", "holds": 0, "waiters": 0}
    sessions = [session | {"owner": "mine", "identity": ""}, session | {"sessionId": "2", "identity": "ci"}]
    page.route("**/v1/sessions?*", lambda route: route.fulfill(json={"sessions": sessions, "next": "", "clockMs": "1"}))
    page.goto("/ui/sessions")
    expect(page.locator("#rows td:last-child")).to_have_text(["Close…", ""])
    page.unroute_all(behavior="ignoreErrors")


def test_console_can_add_a_quota_show_its_usage_and_remove_it(page: Page, client: LockdClient) -> None:
    page.goto("/ui/quotas")
    page.get_by_role("button", name="Add a quota").click()
    page.get_by_label("Prefix or identity").fill("limited/")
    page.get_by_label("Held locks").fill("1")
    page.get_by_role("button", name="Save").click()
    expect(row(page, "limited/")).to_contain_text("0 of 1")
    client.Lock("limited/a")
    page.reload()
    expect(row(page, "limited/")).to_contain_text("1 of 1 used up")
    expect(page.get_by_role("link", name="Problem: Quotas 1 used up")).to_be_visible()
    row(page, "limited/").get_by_role("button", name="Remove").click()
    page.get_by_role("button", name="Remove", exact=True).click()
    expect(row(page, "limited/")).to_have_count(0)
    assert client.Lock("limited/b")


def test_console_shows_the_slots_of_a_semaphore_and_can_resize_it(page: Page, node: Nodes) -> None:
    node.post("lock", name="gpu", mode="SLOTS", slots=4, take=2, owner="train")
    node.post("lock", name="gpu", mode="SLOTS", slots=4, owner="<b>render</b>")
    page.goto("/ui/locks")
    expect(row(page, "gpu")).to_contain_text("3 of 4 slots")
    page.get_by_role("link", name="gpu", exact=True).click()
    expect(page.get_by_text("3 of 4 slots are held")).to_be_visible()
    slots = page.locator(".slots li")
    expect(slots).to_have_text(["Slot 0 train", "Slot 1 train", "Slot 2 <b>render</b>", "Slot 3 free"])
    page.get_by_role("button", name="Set the size…").click()
    page.get_by_label("Slots", exact=True).fill("2")
    page.get_by_role("button", name="Set the size", exact=True).click()
    expect(slots).to_have_text(["Slot 0 train", "Slot 1 train", "Slot 2 (beyond the size) <b>render</b>"])
    page.get_by_role("link", name="Quotas", exact=True).click()
    expect(row(page, "gpu")).to_contain_text("3 of 2")


def test_console_lock_page_shows_an_enclosing_tree_lock_and_can_release_it(page: Page, node: Nodes) -> None:
    node.post("lock", name="cold/", mode="EXCLUSIVE_TREE", owner="ops", reason="disk swap")
    page.goto("/ui/locks?prefix=cold/users")
    expect(row(page, "cold/")).to_contain_text("frozen")
    page.goto("/ui/lock?name=cold/users")
    summary = page.get_by_role("region", name="Summary")
    expect(summary).to_contain_text("ops has frozen every name that begins with cold/")
    expect(summary).to_contain_text("disk swap")
    page.get_by_role("button", name="Release cold/ as owner…").click()
    page.get_by_role("button", name="Release", exact=True).click()
    expect(page.get_by_text("This lock is free.")).to_be_visible()
