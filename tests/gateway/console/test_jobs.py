"""Tests the page of scheduled jobs, and the run records on a lock's page."""

import re

from playwright.sync_api import expect

from tests.gateway.console.browsing import ODD_NAMES, PHONE, check, row

DAY_MS = 86_400_000


def attempt(node, name, key, owner, *, succeeded, period_ms=DAY_MS):
    token = node.post("lock", name=name, mode="ONCE", key=key, owner=owner, periodMs=period_ms)["token"]
    node.post("unlock", token=token, succeeded=succeeded)


def test_jobs_page_lists_overdue_jobs_first_and_links_to_their_runs(page, node):
    attempt(node, "cron/sync", "1", "cron@web3", succeeded=False, period_ms=1000)
    for day in range(10):
        attempt(node, "cron/backup", f"day {day}", "cron@web1", succeeded=True)
    attempt(node, "cron/backup", ODD_NAMES[0], "cron@web1", succeeded=False)
    attempt(node, "cron/backup", ODD_NAMES[0], "cron@web2", succeeded=True)
    page.set_viewport_size(PHONE)
    page.goto("/ui/jobs")
    expect(page.locator("#rows tr").first.locator("td")).to_contain_text(
        ["overdue", "none recorded", "attempt 1 failed"]
    )
    expect(row(page, "cron/backup").locator("td")).to_contain_text(["succeeded", "ago", "cron@web2attempt 2"])
    expect(page.locator("#summary .bad")).to_have_text(["1 overdue", "1 failed"])
    check(page)
    page.get_by_role("link", name="cron/backup").click()
    expect(page.locator("#runs tr").first).to_contain_text(f"{ODD_NAMES[0]}succeededcron@web22")
    page.get_by_role("navigation", name="Pages of run records").get_by_role("button", name="Next").click()
    expect(page.locator("#runs th")).to_have_text(["day 0"])
    page.goto("/ui/lock?name=cron/sync")
    expect(page.locator("#runs .badge.bad")).to_have_text("failed")


def test_jobs_page_and_run_records_say_why_an_attempt_failed(page, node):
    token = node.post("lock", name="cron/sync", mode="ONCE", key="1", periodMs=DAY_MS, ttlMs=600_000)["token"]
    node.post("renew", token=token, failure="FAILURE_EXIT_CODE", failureCode=3)
    node.post("unlock", token=token)
    page.goto("/ui/jobs")
    expect(row(page, "cron/sync")).to_contain_text("exit code 3")
    page.goto("/ui/lock?name=cron/sync")
    expect(page.locator("#runs tr")).to_contain_text("exit code 3")


def test_jobs_page_shows_the_counts_and_durations_that_the_node_gives(page, node):
    counts: dict[str, object] = {"mayHaveMissedMore": False}

    def with_counts(route):
        found = route.fetch().json()
        for job in found["jobs"]:
            job |= {"counts": job["counts"] | counts, "latestDurationMs": "40", "usualDurationMs": "125000"}
        route.fulfill(json=found)

    for key, succeeded in ("1", True), ("2", True), ("3", False):
        attempt(node, "cron/counted", key, "cron@web1", succeeded=succeeded)
    page.route("**/v1/periodic-jobs?*sinceMs=43200000", with_counts)
    page.goto("/ui/jobs")
    results = row(page, "cron/counted").locator("[data-label='Last 12 hours']")
    expect(results).to_contain_text("2 succeeded, 1 failed")
    expect(row(page, "cron/counted").locator("[data-label=Duration]")).to_have_text("40 msusually 2 min 5 s")
    for changes, text in (
        ({"skipped": 4, "missed": 5, "running": 1, "note": ""}, "4 skipped, 5 missed, 1 running"),
        ({"mayHaveMissedMore": True, "note": ODD_NAMES[0]}, f"4 skipped, ≥ 5 missed, 1 runningsince .*{ODD_NAMES[0]}"),
        ({"missed": 0, "note": ""}, "4 skipped, 1 running, may have missed some"),
    ):
        counts |= changes
        page.reload()
        expect(results).to_have_text(re.compile(f"^2 succeeded, 1 failed, {text}$".replace(" ", r"\s")))
    page.unroute_all(behavior="ignoreErrors")
