"""Tests the console of three nodes with access tokens: identities, tokens and outages."""

import re
from collections.abc import Iterator
from contextlib import suppress

import pytest
from playwright.sync_api import Browser, Page, expect

from lockd.cli.commands.history import table
from lockd_client import LockdClient, LockLost
from tests.gateway.console.browsing import Nodes, enter, fill, hold_back, looking, lose_response, nodes, press
from tests.support.tiers import mostly_long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with nodes(tmp_path_factory.mktemp("secured"), 3, tls="none") as found:
        yield found


@pytest.fixture
def client(cluster: Nodes) -> Iterator[LockdClient]:
    with cluster.client(timeout=60) as found:
        yield found


@pytest.fixture
def page(chromium: Browser, cluster: Nodes) -> Iterator[Page]:
    with looking(chromium, cluster.url(), ignore_https_errors=True) as found:
        yield found


def visit(page: Page, path: str, secret: str) -> None:
    page.goto(path)
    enter(page, secret)
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_sign_in_names_a_character_that_came_with_a_pasted_token(page: Page, cluster: Nodes) -> None:
    secret = cluster.secured.secret("admin")
    page.goto("/ui/locks")
    for pasted, cause in {f"“{secret}”": "a curly quote (U+201C)", f"{secret[:9]}\u200b{secret[9:]}": "U+200B"}.items():
        enter(page, pasted)
        expect(page.get_by_role("dialog")).to_contain_text(cause)
    enter(page, f"\u200b{secret} ")
    expect(page.locator("#who")).to_contain_text("admin")


def test_valid_token_is_not_called_invalid_while_a_part_of_the_page_is_loading(page: Page, cluster: Nodes) -> None:
    page.goto("/ui/")
    expect(page.get_by_role("dialog")).to_be_visible()
    send = hold_back(page, "**/v1/report?*")
    enter(page, cluster.secured.secret("admin"))
    expect(page.locator("#summary")).to_contain_text("held")
    assert page.locator("#trouble").is_hidden()
    send()


def test_history_names_the_identity_that_broke_a_lock(page: Page, cluster: Nodes, client: LockdClient) -> None:
    client.try_lock("blamed", ttl=0, owner="cron")
    visit(page, "/ui/lock?name=blamed", cluster.secured.secret("admin"))
    press(page, "Break by force…")
    fill(page, {"Reason": "hangs", "Your name": "bob"})
    press(page, "Break the lock")
    told = "admin (label bob): hangs"
    expect(page.locator("#history")).to_contain_text(f"broken by {told}")
    page.goto("/ui/report?prefix=blamed")
    expect(page.locator("#breaks")).to_contain_text(told)
    assert f"broken by {told}" in "\n".join(table(client.history("blamed").entries, names=False))


def test_owner_without_the_admin_role_can_stop_its_working_holder(page: Page, cluster: Nodes) -> None:
    with cluster.client(token="ci") as ci:
        lock = ci.lock("ci/job", ttl=600)
        lock.acquire()
        visit(page, "/ui/lock?name=ci/job", cluster.secured.secret("ci"))
        press(page, "Break by force…")
        fill(page, {"Reason": "wrong branch"})
        press(page, "Break the lock")
        expect(page.locator("#notices")).to_contain_text("has been told to stop")
        with suppress(LockLost):
            lock.release()
        expect(page.locator("#history")).to_contain_text("broken by ci: wrong branch")


def test_only_an_admin_is_offered_to_cancel_pause_resume_or_allow_a_job(
    page: Page, cluster: Nodes, client: LockdClient
) -> None:
    with cluster.client(token="ci") as ci, ci.run_lock("ci/nightly", every=86_400):
        with ci.run_lock("ci/paused", every=86_400):
            pass
        client.pause_job("ci/paused", 3600, reason="disk swap")
        failed = ci.run_lock("ci/index", "v1")
        assert failed.acquire()
        failed.release()
        client.cancel_run("ci/index", reason="wrong input")
        for identity in ("ci", "admin"):
            is_admin = identity == "admin"
            visit(page, "/ui/lock?name=ci/nightly", cluster.secured.secret(identity))
            expect(page.locator("#job")).to_contain_text("has been running")
            expect(page.locator("#job button")).to_have_text(["Cancel the run…", "Pause…"] if is_admin else [])
            expect(page.locator("#runs button")).to_have_count(int(is_admin))
            for name, part, state, buttons in (
                ("ci/paused", "#job", "This job is paused", ["Resume…", "Change the pause…"]),
                ("ci/index", "#failure", "The last run was cancelled", ["Allow to run again…"]),
            ):
                page.goto(f"/ui/lock?name={name}")
                expect(page.locator(part)).to_contain_text(state)
                assert page.locator(f"{part} button").all_text_contents() == (buttons if is_admin else [])
            press(page, "Sign out")
            expect(page.get_by_role("dialog")).to_be_visible()
    client.resume_job("ci/paused")


def test_token_whose_response_was_lost_is_created_once_and_shown(
    page: Page, cluster: Nodes, client: LockdClient
) -> None:
    visit(page, "/ui/tokens", cluster.secured.secret("admin"))
    press(page, "Create a token…")
    for prefixes, error in {"ci/*": "“Prefixes” contains *", ",": "“Prefixes” contains no prefix"}.items():
        fill(page, {"Name": "deploy ", "Prefixes": prefixes})
        press(page, "Create")
        expect(page.get_by_role("dialog")).to_contain_text(error)
    fill(page, {"Prefixes": "ci/, db/"})
    lose_response(page, "**/v1/tokens")
    press(page, "Create")
    expect(page.locator("#notices")).to_contain_text("A token of deploy may have been created, but was not shown.")
    press(page, "Create")
    secret = page.get_by_label("Access token", exact=True).input_value()
    expect(page.locator("#notices")).to_be_empty()
    (token,) = (each for each in client.list_tokens() if each.name == "deploy")
    assert token.prefixes == ("ci/", "db/")
    press(page, "Cancel")
    expect(page.get_by_role("row", name="deploy").locator("td")).to_contain_text([str(token.id), "read"])
    press(page, "Sign out")
    enter(page, secret)
    expect(page.locator("#who")).to_contain_text("deploy")


@pytest.mark.parametrize("role", mostly_long(["follower", "leader"]))
def test_open_page_says_that_its_token_was_revoked(
    chromium: Browser, cluster: Nodes, client: LockdClient, role: str
) -> None:
    leader = cluster.wait_until_healthy()
    id = leader if role == "leader" else cluster.others(leader)[0]
    token = client.create_token(f"guest-{role}", "read")
    cluster.wait_until_caught_up()
    with looking(chromium, cluster.url(id), ignore_https_errors=True) as page:
        visit(page, "/ui/locks", token.secret)
        expect(page.locator("#where")).to_contain_text("match")
        client.revoke_token(token.id)
        expect(page.locator("#trouble")).to_contain_text("Your access token is not valid. The data shown is")
        enter(page, token.secret)
        expect(page.get_by_role("dialog")).to_contain_text("it was revoked")
        enter(page, cluster.secured.secret("dashboard"))
        expect(page.locator("#trouble")).to_be_hidden()


def test_page_that_stays_open_through_an_outage_keeps_true_times_and_dates(
    page: Page, cluster: Nodes, client: LockdClient
) -> None:
    client.lock("kept", ttl=3000, auto_renew=False).acquire()
    page.clock.install()
    visit(page, "/ui/lock?name=kept", cluster.secured.secret("admin"))
    since = page.locator("#holders dt:text-is('Since') + dd")
    date = since.inner_text()
    cluster.kill(2, 3)
    expect(page.locator("#trouble")).to_contain_text(re.compile("no leader", re.IGNORECASE))
    page.clock.fast_forward("02:00:00")  # For the browser, the outage lasts longer than the lease.
    cluster.start(2, 3)
    cluster.wait_until_healthy()
    expect(page.locator("#trouble")).to_be_hidden()
    expect(page.locator("#holders .ending")).to_contain_text(re.compile(r"Expires in [345]\d\smin"))
    expect(page.locator("#holders dt:text-is('Held for') + dd")).to_have_text(re.compile(r"^\d+\s(s|min)"))
    expect(since).to_have_text(date)
    page.reload()
    expect(since).to_have_text(date)
    expect(page.locator("#holders")).to_contain_text("without a leader")
