"""Tests the list of scheduled jobs when it is too long to be read at every update."""

import time
from collections.abc import Iterator
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import Page, expect

from tests.gateway.console.browsing import Nodes, nodes, row

pytestmark = pytest.mark.long("browses many pages")

DAY_MS = 86_400_000
JOBS = 1000
FAILED = [f"z/{number}" for number in range(5)]


def declare(node: Nodes, *names: str) -> None:
    times = {"dueInMs": DAY_MS, "dueUnixMs": int(1000 * time.time()) + DAY_MS, "gapMs": DAY_MS}
    node.post("periodic-jobs", jobs=[{"name": name, "schedule": "@daily", **times} for name in names])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with nodes(tmp_path_factory.mktemp("many"), 1) as cluster:
        for first in range(0, JOBS, 100):
            declare(cluster, *(f"job/{number:03}" for number in range(first, first + 100)))
        declare(cluster, "shop/monthly-invoices")
        for name in FAILED:
            cluster.post(
                "unlock", token=cluster.post("lock", name=name, mode="ONCE", key="1", periodMs=DAY_MS)["token"]
            )
        yield cluster


def test_failed_jobs_at_the_end_come_first_and_later_updates_read_only_a_part(page: Page) -> None:
    page.clock.install()
    page.goto("/ui/jobs")
    expect(page.locator("#caveat")).to_contain_text("The rows are current.")
    expect(page.locator("#summary span").first).to_have_text("1,006 jobs")
    assert page.locator("#rows th a").all_inner_texts()[:6] == [*FAILED, "job/000"]
    expect(page.locator("#rows [data-label='Last 12 hours']")).to_contain_text(["1 failed"] * 5 + ["none counted"] * 45)

    page.clock.pause_at(time.time() + 3600)  # From here on, only the search causes updates.
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    page.get_by_label("Name contains").fill("job/9")
    page.keyboard.press("Enter")
    expect(page.locator("#rows th a").first).to_have_text("job/900")
    queries = [dict(parse_qsl(urlsplit(url).query)) for url in urls if "periodic-jobs" in url]
    assert sum(int(query["limit"]) for query in queries) < JOBS
    assert max(int(query["limit"]) for query in queries if "sinceMs" in query) == 50


def test_search_from_the_overview_finds_a_job_far_down_the_list_by_the_middle_of_its_name(page: Page) -> None:
    page.goto("/ui/?prefix=Monthly")
    page.get_by_role("link", name="See all jobs whose names contain Monthly").click()
    expect(page.locator("#rows th a")).to_have_text(["shop/monthly-invoices"])


def test_overview_reads_only_the_first_jobs_that_begin_with_a_text(page: Page) -> None:
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    page.goto("/ui/?prefix=job/")
    expect(page.locator("#jobs-rows tr")).to_have_count(10)
    assert [url for url in urls if "periodic-jobs" in url and "after=" in url and "sinceMs" not in url] == []


def test_rows_follow_jobs_that_are_added_and_removed_between_the_readings_of_the_list(page: Page, node: Nodes) -> None:
    page.goto("/ui/jobs?find=job/99")
    expect(page.locator("#caveat")).to_contain_text("The rows are current.")
    declare(node, "job/990a", "job/990b")
    with node.client() as client:
        client.forget_job("job/995")
        client.pause_job("job/999", 3600, reason="disk swap")
        page.get_by_label("Name contains").press("Enter")
        expect(row(page, "job/999")).to_contain_text("disk swap")
        expect(row(page, "job/995")).to_have_count(0)
        client.resume_job("job/999")
        for name in ("job/990a", "job/990b"):
            client.forget_job(name)
    declare(node, "job/995")
