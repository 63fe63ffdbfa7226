"""Tests how the console stops a holder before it breaks its lock."""

import base64
import re
from itertools import count
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from lockd_client import LockdClient
from tests.gateway.console.browsing import PHONE, Nodes, check, fill, looking, row

pytestmark = [pytest.mark.long("browses many pages"), pytest.mark.usefixtures("client")]

CLIENT = base64.b64encode(b"w" * 16).decode()
SEQUENCES = count(1)
WAITING = re.compile(r"has been told to stop using job\. Waiting for it .* for its lease to end: until .*\d:\d\d")


def as_worker(node: Nodes, path: str, **fields: Any) -> Any:
    return node.post(path, request={"client": CLIENT, "sequence": next(SEQUENCES), "notAfterMs": 2**52}, **fields)


@pytest.fixture
def token(node: Nodes) -> str:
    """Acquires the lock `job` for a worker that does nothing unless the test acts for it."""
    return str(as_worker(node, "lock", name="job", owner="worker", ttlMs=600_000, inUse=True)["token"])


def submit_break(page: Page, how: str = "") -> None:
    page.get_by_role("button", name=re.compile("Break .*by force…")).click()
    if how:
        page.get_by_label("If the holder is still working").select_option(label=how)
    page.get_by_label("Reason").fill("it hangs")
    page.get_by_label("Your name").fill("ann")
    page.get_by_role("button", name="Break the lock").click()


def test_break_waits_for_the_holder_and_reports_its_confirmation(
    chromium: Browser, node: Nodes, client: LockdClient, token: str
) -> None:
    with looking(chromium, node.url(), viewport=PHONE) as page:
        page.goto("/ui/lock?name=job")
        submit_break(page)
        notice = page.locator("#notices")
        expect(notice).to_contain_text(WAITING)
        expect(page.locator("#holders .badge")).to_have_text("told to stop")
        expect(page.get_by_role("region", name="Summary")).to_contain_text("ago by ann (it hangs)")
        check(page)
        other = page.context.new_page()
        other.goto("/ui/locks?prefix=job")
        expect(row(other, "job")).to_contain_text("told to stop")
        other.close()
        assert client.IsLocked("job")
        as_worker(node, "unlock", token=token)
        expect(notice).to_contain_text("job was broken. worker confirmed that it has stopped.")
        expect(page.get_by_text("This lock is free.")).to_be_visible()


def test_silent_holder_gets_its_whole_lease_and_one_request_id_despite_errors(
    page: Page, node: Nodes, token: str
) -> None:
    bodies: list[Any] = []

    def lose_an_answer(route: Route) -> None:
        bodies.append(route.request.post_data_json)
        if len(bodies) == 2:
            node.post("unlock", token=token, force=True)  # This saves waiting for the deadline.
            route.abort()
        else:
            route.continue_()

    page.route("**/v1/unlock", lose_an_answer)
    page.goto("/ui/lock?name=job")
    submit_break(page)
    warning = "worker did not confirm that it has stopped. It may still be working."
    expect(page.locator("#notices")).to_contain_text(warning)
    assert bodies == [bodies[0]] * 3
    assert (bodies[0]["stopMs"], bodies[0]["force"]) == (-1, True)


@pytest.mark.usefixtures("token")
def test_break_at_once_warns_that_the_holder_may_go_on(page: Page) -> None:
    page.goto("/ui/lock?name=job")
    with page.expect_response("**/v1/unlock") as response:
        submit_break(page, "break the lock at once")
    assert response.value.json()["outcome"] == "RELEASED"
    expect(page.locator("#notices")).to_contain_text("It may still be working.")


@pytest.mark.usefixtures("token")
def test_stop_whose_outcome_cannot_be_learned_is_reported_as_unknown(page: Page) -> None:
    page.goto("/ui/lock?name=job")
    submit_break(page)
    expect(page.locator("#notices")).to_contain_text("Waiting")
    page.route("**/v1/unlock", lambda route: route.fulfill(status=403, json={"title": "Permission denied"}))
    expect(page.locator("#notices")).to_contain_text("it is unknown whether it has. Permission denied")


def test_closing_a_session_stops_its_working_holders_first(page: Page, node: Nodes, client: LockdClient) -> None:
    session = as_worker(node, "sessions", owner="busy", ttlMs=600_000)["sessionId"]
    token = as_worker(node, "lock", name="job", sessionId=session, inUse=True)["token"]
    as_worker(node, "lock", name="beside", sessionId=session)
    page.goto("/ui/sessions?owner=busy")
    page.get_by_role("button", name="Close…").click()
    fill(page, {"Reason": "it hangs", "Your name": "ann"})
    with page.expect_response("**/v1/unlock"):
        page.get_by_role("button", name="Close the session").click()
    expect(page.get_by_role("dialog")).to_contain_text(WAITING)
    assert client.holders("job")[0].stopping
    assert client.IsLocked("beside")
    later = as_worker(node, "lock", name="later", sessionId=session, inUse=True)["token"]
    as_worker(node, "unlock", token=token)
    expect(page.get_by_role("dialog")).to_contain_text("told to stop using later")
    as_worker(node, "unlock", token=later)
    expect(page.locator("#notices")).to_contain_text("The session of busy was closed.")
    expect(page.locator("#notices")).not_to_contain_text("did not confirm")


def test_cancelling_the_wait_for_a_session_leaves_it_open(page: Page, node: Nodes, client: LockdClient) -> None:
    session = as_worker(node, "sessions", owner="slow", ttlMs=600_000)["sessionId"]
    as_worker(node, "lock", name="job", sessionId=session, inUse=True)
    page.goto("/ui/sessions?owner=slow")
    page.get_by_role("button", name="Close…").click()
    fill(page, {"Reason": "it hangs", "Your name": "ann"})
    page.get_by_role("button", name="Close the session").click()
    expect(page.get_by_role("dialog")).to_contain_text(WAITING)
    page.get_by_role("button", name="Cancel").click()
    expect(page.locator("#notices")).to_contain_text("The session was not closed")
    assert client.IsLocked("job")


def test_break_of_a_freeze_does_not_wait(page: Page, client: LockdClient) -> None:
    client.freeze("job", reason="upkeep")
    page.goto("/ui/lock?name=job")
    submit_break(page)
    expect(page.locator("#notices")).to_have_text("job was broken. ×")
