"""Tests the web console in a browser against real nodes."""

from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Browser, Page, Route, expect

from lockd_client import LockdClient
from tests.gateway.console.browsing import ODD_NAMES, PHONE, Nodes, check, enter, fits, looking, nodes
from tests.support.eventually import eventually
from tests.support.night import CULPRIT, CULPRIT_LOCK, DELAYED

pytestmark = [pytest.mark.long("browses many pages"), pytest.mark.usefixtures("night")]

FIRST_PAGE_BYTES_MAX = 110_000


def test_console_can_acquire_find_and_release_a_lock(page: Page, client: LockdClient) -> None:
    page.goto("/")
    page.get_by_role("button", name="Acquire a lock").click()
    page.get_by_label("Lock", exact=True).fill("deploy/shop")
    page.get_by_label("Your name").fill("ann")
    page.get_by_label("Reason").fill("maintenance")
    page.get_by_role("button", name="Acquire", exact=True).click()
    page.get_by_label("Name begins with").fill("deploy/")
    page.get_by_role("link", name="deploy/shop", exact=True).click()
    expect(page.get_by_text("ann has held this lock")).to_be_visible()
    assert [(each.owner, each.reason) for each in client.get("deploy/shop").holders] == [("ann", "maintenance")]
    page.get_by_role("button", name="Release as owner…").click()
    page.get_by_role("button", name="Release", exact=True).click()
    expect(page.get_by_text("This lock is free.")).to_be_visible()
    assert not client.IsLocked("deploy/shop")


def test_lock_page_shows_the_holder_and_can_break_the_lock(page: Page, node: Nodes, client: LockdClient) -> None:
    node.post("lock", name="db/main", ttlMs=600_000, owner="ada@host1", reason="backup")
    page.goto("/ui/lock?name=db%2Fmain")
    expect(page.get_by_text("ada@host1 has held this lock")).to_be_visible()
    page.get_by_role("button", name="Break by force…").click()
    page.get_by_label("Reason").fill("host1 is gone")
    page.get_by_label("Your name").fill("ann")
    page.get_by_role("button", name="Break the lock").click()
    expect(page.get_by_text("This lock is free.")).to_be_visible()
    assert not client.IsLocked("db/main")


def test_lock_list_updates_live(page: Page, client: LockdClient) -> None:
    page.goto("/ui/?prefix=live/")
    expect(page.get_by_text("No held locks match this search.")).to_be_visible()
    client.Lock("live/one")
    expect(page.get_by_role("link", name="live/one")).to_be_visible()
    client.Unlock("live/one")
    expect(page.get_by_role("link", name="live/one")).to_have_count(0)


def test_console_shows_unusual_lock_names_as_plain_text(page: Page, client: LockdClient) -> None:
    for name in ODD_NAMES:
        client.lock(name, ttl=600, owner=name[:64], reason=name, metadata={name: name}).acquire()
    page.goto("/ui/locks")
    for name in ODD_NAMES:
        page.get_by_role("link", name=name, exact=True).click()
        expect(page.get_by_role("heading", level=1)).to_have_text(name, use_inner_text=False)
        expect(page.get_by_text("has held this lock")).to_be_visible()
        assert fits(page), name[:20]
        page.go_back()


def test_pages_pass_accessibility_checks_on_a_phone(chromium: Browser, node: Nodes, client: LockdClient) -> None:
    client.Lock("seen")
    node.post("quotas", prefix="seen", holds=1)
    node.post("sizes", name="seen", size=2)
    pages = {
        "/ui/": "for 40 min on",
        "/ui/locks?group=on": "seen",
        "/ui/lock?name=seen": "No requests are waiting.",
        "/ui/report?prefix=db/orders/": "rebuild the order index",
        f"/ui/timeline?by=owner&name={CULPRIT_LOCK}": DELAYED,
        "/ui/sessions": "A session is",
        "/ui/quotas": "0 of 2",
        "/ui/tokens": "Authentication is off",
        "/ui/cluster": "Node 1 is the leader.",
    }
    with looking(chromium, node.url(), viewport=PHONE) as page:
        for path, shown in pages.items():
            page.goto(path)
            expect(page.get_by_role("main").get_by_text(shown).filter(visible=True).first).to_be_visible()
            expect(page.get_by_role("complementary", name="Health")).to_contain_text("Quotas 1 used up")
            if "timeline" in path:
                page.get_by_role("button", name=f"{DELAYED} waited").click()
                expect(page.get_by_role("region", name="Details")).to_contain_text(CULPRIT)
            check(page)
    httpx.delete(f"{node.url()}/v1/quotas?prefix=seen", trust_env=False, verify=False).raise_for_status()


def test_console_home_page_stays_under_its_download_size_limit(chromium: Browser, node: Nodes) -> None:
    sizes: dict[str, int] = {}  # A poll counts once, however often it is repeated.
    with looking(chromium, node.url()) as page:
        page.on("requestfinished", lambda request: sizes.update({request.url: request.sizes()["responseBodySize"]}))
        page.goto("/ui/", wait_until="networkidle")
        expect(page.locator("#failures")).to_contain_text("timeout")  # A busy machine can look idle before this.
    assert 0 < sum(sizes.values()) < FIRST_PAGE_BYTES_MAX


def test_console_respects_the_role_and_prefixes_of_an_access_token(chromium: Browser, tmp_path: Path) -> None:
    with nodes(tmp_path, 1, tls="none") as cluster, cluster.client() as client:
        client.Lock("ci/build")
        client.Lock("db/main")
        with looking(chromium, cluster.url(), ignore_https_errors=True) as page:
            page.goto("/")
            enter(page, "not a token of this cluster, at all")
            expect(page.get_by_text("Unknown access token")).to_be_visible()
            enter(page, cluster.secured.secret("dashboard"))
            expect(page.get_by_role("link", name="db/main")).to_be_visible()
            expect(page.get_by_role("button", name="Acquire a lock")).to_be_hidden()
            page.get_by_role("button", name="Sign out").click()
            enter(page, cluster.secured.secret("ci"))
            expect(page.get_by_role("link", name="ci/build")).to_be_visible()
            expect(page.get_by_role("link", name="db/main")).to_have_count(0)
            page.get_by_role("link", name="Timeline").click()
            expect(page.get_by_role("link", name="ci/build")).to_be_visible()
            expect(page.get_by_text("db/main")).to_have_count(0)
            page.get_by_role("link", name="Report", exact=True).click()
            expect(page.locator("#totals")).to_contain_text("Holds1")
            page.get_by_role("link", name="Quotas", exact=True).click()
            expect(page.get_by_text("No sizes are set.")).to_be_visible()
            expect(page.get_by_role("link", name="Fine: Certificates valid for")).to_be_visible()
            page.goto("/ui/lock?name=ci/build")  # Only its holder or an admin can break a lock.
            expect(page.locator("#todo button")).to_have_text(["Ask to release…"])
            page.get_by_role("button", name="Sign out").click()
            enter(page, cluster.secured.secret("admin"))
            expect(page.locator("#todo button")).to_have_text(["Ask to release…", "Break by force…"])
            page.get_by_role("link", name="Tokens").click()
            page.get_by_role("button", name="Create a token").click()
            page.get_by_label("Name", exact=True).fill("backup")
            page.get_by_role("button", name="Create", exact=True).click()
            secret = page.get_by_label("Access token", exact=True).input_value()
            page.get_by_role("button", name="Cancel").click()
            expect(page.get_by_role("row", name="backup")).to_be_visible()
            assert secret.startswith("lockd_")
            assert [each.name for each in client.list_tokens()] == ["backup"]


def test_health_bar_does_not_call_a_missing_protection_fine(page: Page) -> None:
    page.goto("/ui/sessions")
    for name in ("Fine: Nodes 1 of 1 up", "Note: Quorum no node to spare", "Note: Certificates no TLS"):
        expect(page.get_by_role("link", name=name)).to_be_visible()
    marks = page.locator(".off .mark, .well:first-child .mark")
    fine, *notes = marks.evaluate_all("marks => marks.map(mark => getComputedStyle(mark).backgroundColor)")
    assert fine not in notes


def test_console_shows_the_cluster_id_and_flags_a_node_from_another_cluster(chromium: Browser, node: Nodes) -> None:
    def with_foreign_peer(route: Route) -> None:
        peer = {"nodeId": 2, "address": "db2:2080", "connected": True}
        problem = {"kind": "foreign_node", "nodeId": 2, "message": "Node 2 is from <b>another</b> cluster."}
        finding = {"about": "foreign_node", "what": problem["message"], "advice": "Stop it."}
        status = route.fetch().json()["nodes"][0] | {"peers": [peer], "problems": [problem]}
        route.fulfill(json={"nodes": [status], "findings": [finding]})

    cluster_id = eventually(lambda: node.statuses()[1].cluster_id)
    with looking(chromium, node.url()) as page:
        page.goto("/ui/cluster")
        expect(page.get_by_text(cluster_id)).to_be_visible()
        expect(page.get_by_text("foreign node")).to_be_hidden()
        page.route("**/diagnosis", with_foreign_peer)
        page.reload()
        expect(page.get_by_text("Node 2 is from <b>another</b> cluster.")).to_be_visible()
        expect(page.get_by_role("row", name="Node 2")).to_contain_text("ignored")
        expect(page.get_by_text("1 of 2 nodes")).to_be_visible()
        page.unroute_all(behavior="ignoreErrors")


@pytest.mark.parametrize("learner", [1, 4], ids=["this node", "another node"])
def test_a_learner_is_listed_but_does_not_count_towards_the_quorum(page: Page, learner: int) -> None:
    def with_learner(route: Route) -> None:
        nodes = [{"nodeId": id, "address": f"db{id}:2080", "connected": True} for id in (1, 2, 3, 4)]
        members = [each | {"part": "LEARNS" if each["nodeId"] == learner else "VOTES"} for each in nodes]
        peers = [each for each in nodes if each["nodeId"] not in (1, learner)]
        changes = {"role": "follower", "leaderId": 2, "peers": peers, "members": members}
        route.fulfill(json={"nodes": [route.fetch().json()["nodes"][0] | changes], "findings": []})

    page.route("**/diagnosis", with_learner)
    page.goto("/ui/cluster")
    expect(page.get_by_role("row", name=f"Node {learner}")).to_contain_text("learner")
    expect(page.get_by_text("3 of 3 voters up, tolerates 1 failure.")).to_be_visible()
    page.unroute_all(behavior="ignoreErrors")


def test_console_reports_node_failures_and_recovery(chromium: Browser, tmp_path: Path) -> None:
    with nodes(tmp_path, 3) as cluster, cluster.client() as client, looking(chromium, cluster.url(1)) as page:
        client.Lock("kept")
        page.goto("/ui/cluster")
        expect(page.get_by_text("3 of 3 nodes up")).to_be_visible()
        expect(page.get_by_role("row", name="Node 3")).to_contain_text("free")  # Node 3 has sent its own status.
        cluster.kill(3)
        expect(page.get_by_text("2 of 3 nodes up")).to_be_visible()
        page.get_by_role("link", name="Overview").click()
        expect(page.get_by_role("link", name="Problem: Nodes 2 of 3 up")).to_be_visible()
        expect(page.get_by_text("node 1 has no contact with node 3")).to_be_visible()
        cluster.kill(2)
        expect(page.get_by_text("The cluster has no leader.")).to_be_visible()
        page.goto("/")
        expect(page.get_by_role("link", name="kept")).to_be_visible()
        cluster.kill(1)
        expect(page.get_by_text("This server is not responding.")).to_be_visible()
        cluster.start()
        cluster.wait_until_healthy()
        expect(page.get_by_role("alert")).to_be_hidden()
