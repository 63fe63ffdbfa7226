"""Tests the overview, the report and the timeline on a made-up night, in which one job delayed many others."""

import re
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest
from playwright.sync_api import Locator, Page, Route, expect

from tests.gateway.console.browsing import ODD_NAMES, PHONE, Nodes, check, fits, looking, split_words
from tests.support.night import CULPRIT, CULPRIT_LOCK, DELAYED, HOUR_MS, Night
from tests.support.recording import HUNG, write_troubled_night

pytestmark = [pytest.mark.long("browses many pages"), pytest.mark.usefixtures("night")]


def details(page: Page) -> Locator:
    return page.get_by_role("region", name="Details")


def period_after(page: Page, address: str) -> tuple[int, int]:
    """Waits until the timeline has left this address and loaded its new period, and returns the start and length."""
    expect(page).not_to_have_url(address)
    expect(page.locator("#chart")).not_to_have_attribute("aria-busy", "true")
    fields = dict(parse_qsl(urlsplit(page.url).query))
    return int(fields["from"]), int(fields["until"]) - int(fields["from"])


def open_the_incident(page: Page, night: Night) -> int:
    """Opens one hour of the culprit's lock with a row for each owner, and returns when that hour starts."""
    start = night.from_unix_ms + night.culprit_began_ms - HOUR_MS // 6
    page.goto(f"/ui/timeline?by=owner&name={CULPRIT_LOCK}&from={start}&until={start + HOUR_MS}")
    expect(page.get_by_role("link", name=DELAYED)).to_be_visible()
    return start


def test_report_page_ranks_the_worst_blocker_first(page: Page, night: Night) -> None:
    page.goto("/")
    expect(page.locator("#delays li").first).to_contain_text(CULPRIT)
    expect(page.get_by_role("img", name="Waiting requests")).to_have_accessible_name(re.compile("highest on"))
    page.get_by_role("link", name="Full report").click()
    first = page.get_by_role("table").first.get_by_role("row").nth(1)
    expect(first.get_by_role("rowheader")).to_have_text(CULPRIT)
    expect(first.locator("th a")).to_have_attribute("href", re.compile("&label=reindex"))
    expect(first).to_contain_text(re.compile(rf"{CULPRIT_LOCK}rebuild the order index40\smin"))
    expect(page.locator("#names th").first).to_have_text(CULPRIT_LOCK)
    timeouts = [each for each in night.requests if each.granted_ms is None]
    expect(page.locator("#timeouts tr")).to_have_count(min(10, len(timeouts)))
    first.get_by_role("link").last.click()
    expect(details(page).get_by_role("heading").first).to_have_text(f"{CULPRIT} held {CULPRIT_LOCK} for 40 min")


def test_links_that_lead_from_a_period_to_the_timeline_keep_that_period(page: Page) -> None:
    for path, links in (
        ("report?last=7d", ["#names th a"]),
        ("report?last=7d", ["#holders a.name", "#timeline"]),
        ("report?last=7d", ["#timeouts a.name", "#timeline"]),
        ("?last=7d&owner=invoices", ["#past a"]),
    ):
        page.goto(f"/ui/{path}")
        for link in links:
            page.wait_for_load_state()
            page.locator(link).first.click()
        expect(page.get_by_role("heading", level=1)).to_have_text("Timeline")
        expect(page.get_by_label("Period", exact=True)).to_have_value("7d")


def test_overview_shows_exact_timeout_counts_if_only_refusals_were_not_recorded(page: Page, night: Night) -> None:
    page.goto("/")
    expect(page.locator("#coverage")).to_contain_text("turned away were not recorded")
    timeouts = sum(each.granted_ms is None for each in night.requests)
    refused = r"(≥\s[1-9]\d*\sattempts? turned away · )?"  # Earlier tests may have been refused by the shared node.
    expect(page.locator("#failures")).to_have_text(re.compile(rf"^{refused}{timeouts}\stimeout[^≥]*$"))


def test_search_for_a_delayed_job_leads_to_its_blocker_in_two_clicks(page: Page) -> None:
    page.goto("/")
    page.get_by_label("Held by").fill(DELAYED)  # A whole label leads to exactly that owner.
    expect(page.locator("#past a")).to_have_attribute("href", re.compile("&label=invoices"))
    page.get_by_label("Held by").fill("invoices")
    page.get_by_role("link", name="Past holds and waits of invoices", exact=True).click()
    page.get_by_role("button", name=f"{DELAYED} waited for {CULPRIT_LOCK}").click()
    expect(details(page).get_by_role("listitem").first).to_contain_text(CULPRIT)
    page.reload()  # The address has the filter and the selection.
    expect(details(page).get_by_role("listitem").first).to_contain_text(CULPRIT)
    expect(page.locator(".bar[aria-current]")).to_have_accessible_name(re.compile(f"{DELAYED} waited"))


def test_the_timeline_works_with_the_keyboard(page: Page, night: Night) -> None:
    start, focused = open_the_incident(page, night), page.locator(":focus")
    page.get_by_role("button", name="Later").focus()
    for key, name in (
        ("Tab", "Show all locks"),
        ("Tab", f"{DELAYED} waited"),
        ("ArrowRight", f"{DELAYED} held"),
        ("Home", f"{DELAYED} waited"),
        ("ArrowUp", f"{CULPRIT} held"),
        ("ArrowDown", f"{DELAYED} waited"),
    ):
        page.keyboard.press(key)
        expect(focused).to_have_accessible_name(re.compile(f"^{name}"))
    page.keyboard.press("Enter")
    expect(details(page)).to_contain_text(CULPRIT)
    expect(page.locator(".bar.blamed").first).to_have_accessible_name(re.compile(f"^{CULPRIT} held"))
    page.keyboard.press("Tab")
    expect(details(page).get_by_role("link", name=CULPRIT_LOCK)).to_be_focused()
    page.keyboard.press("Escape")
    expect(details(page)).to_be_hidden()
    for key, length in (("+", HOUR_MS // 2), ("-", HOUR_MS), ("Shift+ArrowRight", HOUR_MS)):
        address = page.url
        page.keyboard.press(key)
        moved_to, new_length = period_after(page, address)
        assert new_length == length
        expect(focused).to_have_accessible_name(re.compile(f"^{DELAYED} waited"))
    assert moved_to == pytest.approx(start + HOUR_MS / 4, abs=HOUR_MS / 100)


def test_console_timeline_pans_when_its_bars_are_dragged_and_zooms_when_its_axis_is(page: Page, night: Night) -> None:
    start = open_the_incident(page, night)
    axis = page.locator("#axis").bounding_box()
    assert axis

    def drag(first: float, last: float, below: float) -> tuple[int, int]:
        address = page.url
        page.mouse.move(axis["x"] + first * axis["width"], axis["y"] + below)
        page.mouse.down()
        page.mouse.move(axis["x"] + last * axis["width"], axis["y"] + below, steps=2)
        page.mouse.up()
        return period_after(page, address)

    assert drag(0.25, 0.5, axis["height"] + 15) == pytest.approx((start - HOUR_MS / 4, HOUR_MS), abs=10_000)
    expect(details(page)).to_be_hidden()
    assert drag(0.5, 0.75, 10) == pytest.approx((start + HOUR_MS / 4, HOUR_MS / 4), abs=20_000)


def test_clicking_a_console_chart_opens_the_timeline_at_the_clicked_time(page: Page, night: Night) -> None:
    page.goto("/ui/?last=6h")
    expect(page.get_by_text("in total")).to_be_visible()
    address = page.url
    page.locator(".u-over").first.click()
    start, length = period_after(page, address)
    assert start < night.until_unix_ms - 3 * HOUR_MS + length / 2 < start + 2 * length < night.until_unix_ms


def test_console_reports_a_history_gap_as_incomplete_data_rather_than_no_activity(page: Page, night: Night) -> None:
    def with_gap(route: Route) -> None:
        found = route.fetch().json()
        gap = {"fromUnixMs": "1000", "untilUnixMs": "2000", "reason": "GAP_EXPIRED"}
        coverage = found.get("coverage", {}) | {"complete": False, "gaps": [gap]}
        route.fulfill(json=found | {"completeSinceMs": "1", "coverage": coverage})

    page.route(re.compile(r"/v1/(report|timeline|history|activity)\?"), with_gap)
    for path in ("", "report", "timeline", "lock"):
        page.goto(f"/ui/{path}?name=unused&from=1000&until=2000")
        expect(page.locator(".note", has_text="is incomplete")).to_be_visible()
        assert not re.search(
            "No holder|No request waited|No holds|no finished|0 in total|0 timeouts", page.inner_text("main")
        )
    page.unroute_all(behavior="ignoreErrors")


def test_charts_name_their_averages_and_leave_unknown_steps_blank(page: Page) -> None:
    def with_unknown_end(route: Route) -> None:
        known = {"fromUnixMs": "0", "grants": "7", "held": 0.3, "waiting": 0, "complete": True}
        unknown = known | {"fromUnixMs": "60000", "grants": "0", "held": 0, "complete": False}
        coverage = {"fromUnixMs": "0", "untilUnixMs": "120000", "complete": False, "gaps": [], "outages": []}
        route.fulfill(json={"buckets": [known, unknown], "coverage": coverage})

    page.route("**/v1/activity?*", with_unknown_end)
    page.goto("/ui/")
    captions = page.locator("figcaption small")
    expect(captions).to_have_text(["per 1 min, ≥ 7 in total", "unknown", "average; peak 1 or more"])
    is_blank_on_the_right = """canvas => {
        const {data} = canvas.getContext("2d").getImageData(0.75 * canvas.width, 0, 1, canvas.height);
        return data.every((red, at) => at % 4 || data[at + 2] - red < 60);  // Only the series is blue.
    }"""
    assert page.locator("canvas").first.evaluate(is_blank_on_the_right)
    page.unroute_all(behavior="ignoreErrors")


def test_details_panel_covers_no_row_of_the_timeline_on_a_wide_screen(page: Page, night: Night) -> None:
    open_the_incident(page, night)
    page.get_by_role("button", name=f"{DELAYED} waited").click()
    expect(details(page)).to_contain_text(CULPRIT)
    expect(page.locator(".bar[aria-current]")).to_have_text("waited 39 min")
    chart, panel = page.locator("#chart").bounding_box(), details(page).bounding_box()
    assert chart
    assert panel
    assert chart["x"] + chart["width"] <= panel["x"]
    assert (split_words(page), fits(page)) == ([], True)


def test_timeline_shows_the_whole_name_of_a_lock(page: Page, node: Nodes) -> None:
    name = "mysql://staging.example.org:3306/homo_sapiens_core_114_38"
    node.post("unlock", token=node.post("lock", name=name)["token"])
    page.goto(f"/ui/timeline?name={name}")
    label = page.locator("#rows .label .said", has_text=name)
    assert label.evaluate("label => label.scrollWidth") == label.evaluate("label => label.clientWidth")


def test_history_pages_show_unusual_names_as_plain_text(page: Page, node: Nodes) -> None:
    names = [f"odd/{name[:500]}" for name in ODD_NAMES]
    for name in names:
        token = node.post("lock", name=name, owner=name[:200], reason=name)["token"]
        assert node.post("lock", name=name, owner=name[:199], reason=name, waitMs=1)["outcome"] == "TIMED_OUT"
        node.post("unlock", token=token, force=True, owner=name[:200], reason=name)
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto("/ui/report?prefix=odd/")
    expect(page.locator("#breaks td:nth-child(2)")).to_have_text(names[::-1])
    assert fits(page)
    expect(page.locator("main img")).to_have_count(0)
    page.goto("/ui/timeline?prefix=odd/")
    for name in (names[0], names[-1]):
        page.get_by_role("button", name=f"waited for {name}").press("Enter")
        expect(details(page).get_by_role("heading").first).to_contain_text(name)
        expect(details(page).get_by_role("listitem")).to_contain_text(name)
        assert fits(page)
        expect(page.locator("main img")).to_have_count(0)


def test_console_timeline_links_show_exactly_the_linked_lock_or_owner_among_many_rows(page: Page, node: Nodes) -> None:
    with httpx.Client(base_url=f"{node.url()}/v1", timeout=60, trust_env=False, verify=False) as http:
        freeze = http.post("lock", json={"name": "frozen/", "mode": "EXCLUSIVE_TREE", "owner": "ops"}).json()
        for number, owner in enumerate(["", *(f"job@host:{pid}" for pid in range(1, 50))]):
            http.post("lock", json={"name": f"frozen/{number}", "owner": owner, "waitMs": 1})
        http.post("unlock", json={"token": freeze["token"]})
    labels = page.locator("#rows .label a")

    # The freeze ranks behind a full page of waiters, both as a lock and as an owner.
    page.goto(f"/ui/timeline?last=15m&prefix=frozen/&span=hold&lock=frozen/&who=ops&at={freeze['clockMs']}")
    expect(page.locator("#details-title")).to_contain_text("ops held frozen/")
    expect(page.locator(".bar[aria-current]")).to_have_count(0)
    page.locator("#by").select_option("owner", force=True)
    expect(page.locator(".context .bar[aria-current]")).to_have_attribute("title", re.compile("^ops held frozen/"))

    expect(labels.filter(has_text="an unnamed owner")).to_have_attribute("href", re.compile("unnamed=on"))
    labels.get_by_text("job@host:1", exact=True).dispatch_event("click")
    expect(labels).to_have_text(["frozen/1"])
    page.locator("#only", has_text="Only job@host:1").get_by_text("Show all owners").dispatch_event("click")
    expect(page).not_to_have_url(re.compile("label="))


def test_console_shows_refused_lock_attempts_and_an_outage_on_a_phone_screen(chromium, tmp_path):
    with Nodes(tmp_path, 1) as cluster, ThreadPoolExecutor(1) as thread:
        thread.submit(write_troubled_night, cluster.nodes[1].data).result()
        cluster.start()
        cluster.wait_until_healthy()
        with looking(chromium, cluster.url(), viewport=PHONE) as page:
            for path, text in (("", "11 attempts"), ("timeline", "11 turned away"), ("report", HUNG)):
                page.goto(f"/ui/{path}")
                expect(page.locator("#outages")).to_contain_text("had no leader for 27 min")
                expect(page.locator("main")).to_contain_text(text)
                expect(page.locator("#coverage")).to_be_hidden()
                assert (split_words(page), fits(page)) == ([], True)
            check(page)
            page.locator("#refusals a").last.click()
            expect(details(page)).to_contain_text("11 attempts in this period")
            expect(page.get_by_role("button", name=f"1 attempt turned away by {HUNG}")).to_have_count(11)
