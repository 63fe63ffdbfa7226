"""Tests how the console shows asks, conversions and hand-overs."""

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.gateway.console.browsing import PRESENTATION, Nodes
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.usefixtures("client")  # It releases what a test leaves.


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
