"""Tests what the overview, the lists and the timeline show first, on a node that has only just started."""

import re
import time
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import expect

from tests.gateway.console.browsing import ODD_NAMES, PHONE, check, nodes, row

pytestmark = pytest.mark.long("browses many pages")

DAY_MS = 86_400_000
MARKUP = ODD_NAMES[0]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Yields a node with twelve successful jobs, five failed ones and an overdue one."""
    jobs = [(f"cron/a{number}", DAY_MS, True) for number in range(12)]
    jobs += [(f"cron/z{number}", DAY_MS, False) for number in range(5)]
    with nodes(tmp_path_factory.mktemp("new"), 1) as cluster:
        for name, period_ms, succeeded in [(MARKUP, 1000, True), *jobs]:
            granted = cluster.post("lock", name=name, mode="ONCE", key="1", owner=MARKUP, periodMs=period_ms)
            cluster.post("unlock", token=granted["token"], succeeded=succeeded)
        yield cluster


def test_overview_shows_overdue_and_failed_jobs_without_listing_all_jobs(page):
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    page.set_viewport_size(PHONE)
    page.goto("/")
    expect(page.locator("#attention-counts span")).to_have_text(["1 overdue", "5 failed"])
    expect(page.locator("#attention-jobs a")).to_have_text([MARKUP, "cron/z0", "cron/z1", "cron/z2"])
    expect(page.locator("#attention-more")).to_contain_text("Only 4 are shown")
    expect(page.get_by_role("link", name="Problem: Jobs 1 overdue, 5 failed")).to_have_attribute("href", "jobs")
    expect(page.locator("#health")).not_to_contain_text("no problems")
    expect(page.locator("main img")).to_have_count(0)
    assert not [url for url in urls if "periodic-jobs" in url]
    check(page)


def test_overview_search_finds_jobs_that_hold_no_lock_and_lists_failed_ones_first(page):
    page.goto("/")
    page.get_by_label("Name begins with").fill("cron/")
    expect(page.locator("#jobs-rows .badge")).to_have_text(["failed"] * 5 + ["succeeded"] * 5)
    page.get_by_role("link", name="See all 17 jobs").click()
    expect(page.locator("#rows tr")).to_have_count(17)


@pytest.mark.parametrize(("path", "label"), [("", "Name begins with"), ("jobs", "Name contains")])
def test_search_finds_a_job_by_any_part_of_its_name_in_any_letter_case(page, path, label):
    page.goto(f"/ui/{path}")
    page.get_by_label(label).fill("A1")
    expect(page.locator(".jobs tbody a")).to_have_text(["cron/a1", "cron/a10", "cron/a11"])


def test_overview_search_reports_that_jobs_could_not_be_searched(page):
    page.route("**/v1/periodic-jobs?*", lambda route: route.fulfill(status=503, json={"title": "No leader"}))
    page.goto("/ui/?prefix=cron/")
    expect(page.locator("#jobs-more")).to_have_text("The jobs could not be searched. No leader")
    page.unroute_all(behavior="ignoreErrors")


def test_lock_list_shows_when_each_lock_expires(page, node):
    node.post("lock", name="held/lease", ttlMs=DAY_MS // 2)
    node.post("lock", name="held/for-ever")
    page.goto("/ui/locks?prefix=held/")
    expiry = '[data-label="Expires in"]'
    expect(row(page, "held/lease").locator(expiry)).to_have_text(re.compile(r"^1[12]\sh"))
    expect(row(page, "held/for-ever").locator(expiry)).to_have_text("never")


@pytest.mark.parametrize("locks", [1, 60], ids=["one page", "two pages"])
def test_timeline_opens_on_the_period_with_records_until_another_is_chosen(page, node, locks):
    before_ms = 1000 * time.time()
    node.post("lock", wants=[{"name": f"fit{locks}/{number}"} for number in range(locks)])
    page.goto(f"/ui/timeline?prefix=fit{locks}/")
    expect(page.locator("#count")).to_contain_text(f"{locks} lock")
    expect(page.get_by_label("Period")).to_have_value("automatic")
    period = dict(parse_qsl(urlsplit(page.locator("#report").get_attribute("href")).query))
    assert before_ms - 600_000 < int(period["from"]) < int(period["until"])
    assert "from=" not in page.url
    page.get_by_label("Period").select_option("24h")
    expect(page.locator("#report")).to_have_attribute("href", re.compile("last=24h"))
    page.get_by_label("Period").select_option("automatic")
    expect(page.locator("#report")).to_have_attribute("href", re.compile("from="))
    page.get_by_label("Period").select_option(label="Custom")
    expect(page.get_by_label("Until", exact=True)).to_be_visible()


def test_timeline_looks_further_back_if_the_last_day_has_no_records(page):
    def empty(route):
        route.fulfill(json=route.fetch().json() | {"rows": [], "routine": [], "totalRows": "0"})

    page.route(f"**/v1/timeline?durationMs={DAY_MS}&*", empty)
    page.goto("/ui/timeline")
    expect(page.locator(".bar").first).to_be_visible()
    page.unroute_all(behavior="ignoreErrors")


def test_charts_of_a_new_cluster_span_its_lifetime_until_another_period_is_chosen(page):
    page.goto("/")
    grants = page.locator("figcaption small").first
    expect(grants).to_have_text(re.compile(r"^per [\d.]+\sm?s, \d\d in total"))
    expect(page.get_by_label("Period")).to_have_value("automatic")
    page.get_by_label("Period").select_option("12h")
    expect(grants).to_have_text(re.compile(r"^per 6\smin, \d\d in total"))


@pytest.mark.parametrize(("lengths_ms", "banner"), [([40, 999], []), ([40, 1000, 999], ["no leader for 1.0 s"])])
def test_elections_of_under_a_second_are_counted_outside_the_banner_of_outages(page, lengths_ms, banner):
    def with_outages(route):
        found = route.fetch().json()
        outages = [{"fromUnixMs": "0", "untilUnixMs": str(length_ms), "certain": True} for length_ms in lengths_ms]
        found["coverage"] |= {"outages": outages, "totalOutages": str(len(outages))}
        route.fulfill(json=found)

    page.route("**/v1/report?*", with_outages)
    page.goto("/")
    expect(page.locator("#elections")).to_have_text("The history records 2 leader elections of under a second.")
    expect(page.locator("#outages li")).to_contain_text(banner)
    expect(page.locator("#outages")).to_be_visible(visible=bool(banner))
    page.unroute_all(behavior="ignoreErrors")


def test_page_that_opens_during_an_election_shows_no_warning(page):
    def without_leader(route):
        found = route.fetch().json()
        found["nodes"][0]["leaderId"] = 0
        route.fulfill(json=found)

    page.route("**/v1/diagnosis*", without_leader, times=1)
    page.goto("/")
    expect(page.locator("#health")).to_be_visible()
    assert page.locator("#trouble").is_hidden()
