"""Tests searching, sorting and grouping in the console's lists."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import Page, expect

from tests.gateway.console.browsing import PRESENTATION, Nodes, row
from tests.support.night import CULPRIT, CULPRIT_LOCK

pytestmark = pytest.mark.usefixtures("client", "night")  # The client releases what a test leaves.


@PRESENTATION
def test_console_lock_list_can_be_grouped_sorted_and_filtered_by_owner_substring(page: Page, node: Nodes) -> None:
    for name, owner in (("in/a/1", "zoe@host1:1"), ("in/a/2", "ada@host1:4711"), ("in/b", "bob@host2:2")):
        node.post("lock", name=name, owner=owner, reason=f"needs {name}")
    names = page.locator("#rows th a")
    page.goto("/ui/locks?prefix=in/")
    expect(row(page, "in/b")).to_contain_text("needs in/b")
    page.get_by_role("button", name="Held by").click()
    expect(names).to_have_text(["in/a/2", "in/b", "in/a/1"])
    page.get_by_role("button", name="Held by").click()
    expect(page.get_by_role("columnheader", name="Held by")).to_have_attribute("aria-sort", "descending")
    page.get_by_label("Group by prefix").check()
    expect(row(page, "in/a/…")).to_contain_text("2 locks")
    page.get_by_role("link", name="in/a/…").click()
    expect(names).to_have_text(["in/a/1", "in/a/2"])
    page.get_by_label("Held by").fill("ada@host1")
    expect(names).to_have_text(["in/a/2"])


@PRESENTATION
def test_truncated_console_lock_list_links_to_the_full_list(page: Page, node: Nodes) -> None:
    node.post("lock", wants=[{"name": f"many/{number:02}"} for number in range(60)])
    page.goto("/ui/?prefix=many/")
    page.get_by_role("link", name="See all 60 locks").click()
    expect(page.get_by_text("Page 1 of 2")).to_be_visible()
    page.get_by_role("button", name="Next").click()
    expect(page.locator("#rows th")).to_have_text([f"many/{number}" for number in range(50, 60)])


@PRESENTATION
def test_console_search_for_a_free_lock_links_to_its_history(page: Page) -> None:
    page.goto("/")
    page.get_by_label("Name begins with").fill(CULPRIT_LOCK)
    page.get_by_role("link", name="See its history").click()
    expect(page.get_by_text("This lock is free.")).to_be_visible()
    expect(page.get_by_role("row", name=CULPRIT)).to_contain_text("40 min")


@PRESENTATION
def test_console_links_a_client_session_to_its_locks(page: Page, node: Nodes) -> None:
    sessions = [node.post("sessions", ttlMs=600_000, owner=owner)["sessionId"] for owner in ("ada@one:1", "bob@two:2")]
    for session in sessions:
        node.post("lock", name=f"of/{session}", sessionId=session)
    page.goto("/ui/sessions")
    page.get_by_label("Owner").fill("@two")
    expect(page.get_by_role("rowheader")).to_have_text(["bob@two:2"])
    page.get_by_role("link", name="1 lock").click()
    expect(page.get_by_role("rowheader")).to_have_text([f"of/{sessions[1]}"])


@PRESENTATION
@pytest.mark.parametrize(("name", "shown"), [("crowded", 100), (".", 1010)])
def test_console_shows_every_holder_of_a_lock_that_fills_several_pages(page, client, name, shown) -> None:
    with client.open_session() as session, ThreadPoolExecutor(50) as pool:
        locks = [client.lock(name, shared=True, session=session, owner=f"w{n}") for n in range(1010)]
        assert all(pool.map(lambda lock: lock.acquire(), locks))
        page.goto(f"/ui/lock?name={name}")
        expect(page.locator("#holders > li")).to_have_count(shown)
        if shown < len(locks):
            page.get_by_role("button", name="Show all 1,010 holders").click()
            expect(page.locator("#holders > li")).to_have_count(len(locks))
