"""Tests how the page of a scheduled job shows its latest failure, and what that has printed."""

import re
import shlex
import socket
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.cron.hosts import KEY, Hosts
from tests.gateway.console.browsing import ODD_NAMES, PHONE, PRESENTATION, Nodes, check, enter, looking, nodes, row

DAY_MS = 86_400_000
JOB = "ci/report"


@pytest.fixture(autouse=True)
def no_job_left(client: Any) -> Iterator[None]:
    yield
    for holder in client.holders(JOB):
        client.unlock(holder.token)
    client.forget_job(JOB)
    for record in client.runs(JOB):
        client.forget_run(JOB, record.key)


def start(node: Nodes, key: str, host: str) -> str:
    fields = {"schedule": "@daily", "dueInMs": DAY_MS, "ttlMs": DAY_MS, "owner": f"cron@{host}:7"}
    return str(node.post("lock", name=JOB, mode="ONCE", key=key, **fields)["token"])


def fail(node: Nodes, key: str, host: str) -> None:
    token = start(node, key, host)
    node.post("renew", token=token, failure="FAILURE_EXIT_CODE", failureCode=3)
    node.post("unlock", token=token)


def keep(node: Nodes, key: str, host: str, text: str) -> None:
    assert node.post("periodic-jobs/output", name=JOB, key=key, attempt=1, host=host, text=text)["kept"]


def output(page: Page) -> Locator:
    return page.get_by_role("region", name="Output")


def requests_for_output(page: Page) -> list[str]:
    """Returns a list that collects the page's calls of GetOutput from now on."""
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url) if "periodic-jobs/output" in request.url else None)
    return urls


def test_traceback_of_a_failed_job_is_one_click_from_the_first_page(page: Page, node: Nodes, tmp_path: Path):
    with closing(Hosts(tmp_path, node.nodes[1].endpoint)) as hosts:
        hosts.write(**{JOB: shlex.join([sys.executable, "-c", "{}['customer']"])})
        hosts.start("--keep-output")
        hosts.reach()
        page.goto("/")
        page.locator("#attention-jobs").get_by_role("link", name=JOB).click()
        expect(output(page)).to_contain_text(re.compile("Traceback.*KeyError: 'customer'", re.DOTALL))
    expect(output(page)).to_be_in_viewport()
    expect(page.locator("#failure")).to_contain_text(f"Run {KEY}, attempt 1")
    expect(page.locator("#failure")).to_contain_text(f"all of which is on {socket.gethostname()}")


def test_output_is_shown_as_plain_text_that_fits_on_a_phone(page: Page, node: Nodes):
    fail(node, "1", "web1")
    lines = [ODD_NAMES[0], "\x1b[1;31mred\x1b[0m\r", "10%\r99%", "\x00\u202eend\x1b", "x" * 3000]
    keep(node, "1", ODD_NAMES[0], "\n".join(lines))
    page.set_viewport_size(PHONE)
    page.goto(f"/ui/lock?name={JOB}")
    assert output(page).inner_text().split("\n") == [ODD_NAMES[0], "red", "99%", "U+0000U+202EendU+001B", "x" * 3000]
    expect(page.locator("main img")).to_have_count(0)
    check(page)


def test_failure_stays_with_its_own_host_while_the_job_runs_again_and_after_it_has_succeeded(page: Page, node: Nodes):
    node.post("unlock", token=start(node, "1", "web1"), succeeded=True)
    fail(node, "2", "web2")
    keep(node, "2", "web2", "disk full")
    token = start(node, "3", "web3")
    page.goto("/ui/jobs")
    expect(row(page, JOB).locator("[data-label=Status]")).to_have_text("failedexit code 3 on cron@web2:7running again")
    page.goto("/")
    expect(page.locator("#attention-jobs")).to_contain_text("exit code 3 on cron@web2:7 · running again for")
    page.get_by_role("link", name=JOB).first.click()
    card = page.get_by_role("region", name="Latest failure")
    expect(card).to_contain_text(
        re.compile(r"Run 2, attempt 1, by cron@web2:7, failed on .*: exit code 3\..*disk full")
    )
    expect(card).to_contain_class("attention")

    node.post("unlock", token=token, succeeded=True)
    expect(card).to_contain_text("The job has succeeded since.")
    expect(output(page)).to_have_text("disk full")
    expect(page.locator(".attention:visible")).to_have_count(0)


@PRESENTATION
def test_failure_without_kept_output_names_its_host_and_the_option(page: Page, node: Nodes):
    fail(node, "1", "web1")
    keep(node, "1", "web1", "an older failure")
    fail(node, "2", "web2")
    page.goto(f"/ui/lock?name={JOB}")
    expect(page.locator("#failure")).to_contain_text(re.compile("output on the host of cron@web2:7.*--keep-output"))
    expect(output(page)).to_have_count(0)
    keep(node, "2", "web2", "")
    page.reload()
    expect(page.locator("#failure")).to_contain_text("It printed nothing on web2.")


@PRESENTATION
def test_output_of_an_attempt_that_still_holds_the_lock_is_not_ascribed_to_an_earlier_one(page: Page, node: Nodes):
    fail(node, "1", "web1")
    start(node, "2", "web2")
    keep(node, "2", "web2", "disk full")
    page.goto(f"/ui/lock?name={JOB}")
    card = page.get_by_role("region", name="Latest failure")
    expect(card).to_contain_text(re.compile("Run 2, attempt 1, failed on .*is on web2:disk full"))
    expect(card).not_to_contain_text("web1")


def test_only_a_token_that_may_take_the_lock_asks_for_the_output(chromium: Browser, tmp_path: Path):
    with nodes(tmp_path, 1, tls="none") as cluster, looking(chromium, cluster.url(), ignore_https_errors=True) as page:

        def post(path: str, **fields: Any) -> Any:
            headers = {"Authorization": f"Bearer {cluster.secured.secret('ci')}"}
            return page.request.post(f"/v1/{path}", data=fields, headers=headers, fail_on_status_code=True).json()

        post("unlock", token=post("lock", name=JOB, mode="ONCE", key="1", periodMs=DAY_MS, owner="cron@web1")["token"])
        post("periodic-jobs/output", name=JOB, key="1", attempt=1, host="web1", text="a secret")
        asked = requests_for_output(page)
        page.goto(f"/ui/lock?name={JOB}")
        enter(page, cluster.secured.secret("dashboard"))
        expect(page.locator("#failure")).to_contain_text(re.compile("cron@web1.*only to the roles lock and admin"))
        expect(page.locator("#trouble")).to_be_hidden()
        assert asked == []
        page.get_by_role("button", name="Sign out").click()
        enter(page, cluster.secured.secret("ci"))
        expect(output(page)).to_have_text("a secret")


def test_cluster_at_version_14_explains_that_it_keeps_no_output_and_lists_its_jobs(chromium: Browser, tmp_path: Path):
    held = nodes(tmp_path, 1, under=lambda _: ["env", "LOCKD_MAX_MACHINE_VERSION=14"])
    with held as cluster, looking(chromium, cluster.url()) as page:
        fail(cluster, "1", "web1")
        asked = requests_for_output(page)
        page.goto("/ui/jobs")
        expect(row(page, JOB)).to_contain_text("exit code 3 on cron@web1:7")
        page.get_by_role("link", name=JOB).click()
        expect(page.locator("#failure")).to_contain_text(re.compile("cron@web1:7.*until its upgrade is finished"))
        expect(page.locator("#trouble")).to_be_hidden()
        assert asked == []
