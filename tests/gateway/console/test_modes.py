"""Tests how the console shows semaphores, tree locks, asks, conversions and hand-overs."""

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.gateway.console.browsing import PRESENTATION, Nodes, row
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.usefixtures("client")  # It releases what a test leaves.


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


@PRESENTATION
def test_history_shows_release_requests_conversions_and_hand_overs(page: Page, node: Nodes) -> None:
    token = node.post("lock", name="index", mode="SHARED", owner="web", ttlMs=600_000)["token"]
    page.goto("/ui/lock?name=index")
    page.get_by_role("button", name="Ask to release").click()
    page.get_by_label("Reason").fill("deploy at 14:00")
    page.get_by_label("Your name").fill("ann")
    page.get_by_role("button", name="Ask", exact=True).click()
    expect(page.get_by_role("region", name="Summary")).to_contain_text("ago by ann (deploy at 14:00)")
    seen = httpx.get(
        f"{node.url()}/v1/check-token?name=index&token={token}", timeout=TIMEOUT_S, trust_env=False, verify=False
    ).json()
    assert (seen["asked"]["by"], seen["asked"]["reason"]) == ("ann", "deploy at 14:00")
    token = node.post("convert", token=token, wants=[{"name": "index"}])["token"]
    node.post("take-over", token=token, owner="worker", ttlMs=600_000)
    rows = page.locator("#history tr")
    expect(rows).to_contain_text(["taken over from web", "handed over to worker", "converted to exclusive"])
    expect(rows.nth(1)).to_contain_text("converted from shared")
    expect(rows.nth(2)).to_contain_text("asked by ann: deploy at 14:00")
