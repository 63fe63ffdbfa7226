"""The settings in examples/proxies work for gRPC, HTTP, server-sent events and the consoles."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import pytest
from playwright.sync_api import Browser, Page, expect

from lockd_client._engine import watch_cursor
from lockd_client._rpc.retry import Failure
from tests.docs.proxies.proxy import Backend, Proxy, proxy_for
from tests.gateway.console.browsing import browser, looking
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

pytestmark = pytest.mark.external


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as found:
        yield found


def test_one_grpc_stream_carries_more_than_a_megabyte(proxy: Proxy, backend: Backend) -> None:
    """That is nginx's default limit on a request body. Breaking the stream would cost the waiter its place."""
    name = f"{proxy.name}/busy"
    with backend.client(proxy.grpc_port) as client, backend.client() as direct, ThreadPoolExecutor(1) as pool:
        held = direct.try_lock(name, ttl=600)
        events = client.watch(name, direct.status().revision + 1)
        lock = client.lock(name, ttl=600)

        def wait_and_release() -> None:
            with lock:
                pass

        waiting = pool.submit(wait_and_release)
        assert next(events).kind == "WAITING"
        for number in range(300):
            assert client.try_lock(f"{proxy.name}/{number}", ttl=2, metadata={"note": "x" * 4000}).acquired
        direct.unlock(held.token)
        waiting.result(TIMEOUT_S)
        assert [next(events).kind for _ in range(3)] == ["RELEASED", "GRANTED", "RELEASED"]


@pytest.mark.parametrize("prefix", ["", "/console"])
def test_lock_names_with_special_characters_pass_through_a_proxy_unchanged(proxy: Proxy, prefix: str) -> None:
    name = f"{proxy.name}{prefix}//a b/./%2F?"
    assert proxy.http.post(f"{prefix}/v1/lock", json={"name": name, "ttlMs": 600_000}).json()["acquired"]
    holders = proxy.http.get(f"{prefix}/v1/locks/{quote(name, safe='')}").json()["holders"]
    assert [holder["name"] for holder in holders] == [name]


def test_server_sent_events_are_not_buffered(proxy: Proxy, backend: Backend) -> None:
    name = f"{proxy.name}/events"
    with proxy.http.stream("GET", "/v1/watch", params={"prefix": name}) as response, backend.client() as direct:
        messages = (json.loads(line[5:]) for line in response.iter_lines() if line.startswith("data:"))
        next(messages)
        direct.try_lock(name, ttl=600)
        assert next(messages)["events"][0]["wants"][0]["name"] == name


def test_watch_stream_and_waiting_lock_request_survive_a_short_proxy_timeout(
    proxy: Proxy, backend: Backend, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, cuts, classify = f"{proxy.name}/quiet", list[Failure](), watch_cursor.as_lost_connection

    def count(failure: Failure) -> Failure:
        cuts.append(failure)
        return classify(failure)

    monkeypatch.setattr(watch_cursor, "as_lost_connection", count)
    with (
        ThreadPoolExecutor(2) as pool,
        proxy_for(proxy.name, tmp_path, backend, free_port(), timeout="700ms") as impatient,
        backend.client(impatient.grpc_port) as client,
        backend.client() as direct,
    ):
        held = direct.try_lock(f"other/{name}", ttl=600)
        event = pool.submit(next, client.watch(name, direct.status().revision + 1))
        acquired = pool.submit(client.lock(f"other/{name}", ttl=600).acquire)
        eventually(lambda: len(cuts) >= 2 or event.done())
        token = direct.try_lock(name, ttl=600).token
        direct.unlock(held.token)
        assert event.result(TIMEOUT_S).token == token
        assert acquired.result(TIMEOUT_S)


def visit(page: Page, url: str) -> list[str]:
    """Open the URL, and return a list that collects the URLs of failed requests from now on."""
    failed: list[str] = []
    page.on("response", lambda response: failed.append(response.url) if response.status in (404, 421) else None)
    page.goto(url)
    return failed


@pytest.mark.long("drives a browser through a proxy")
def test_web_console_works_behind_a_proxy_with_a_url_prefix(proxy: Proxy, backend: Backend, chromium: Browser) -> None:
    name = f"{proxy.name}/by hand"
    with looking(chromium, f"{proxy.url}/console", ignore_https_errors=True) as page:
        failed = visit(page, f"{proxy.url}/console")
        expect(page).to_have_url(f"{proxy.url}/console/ui/")
        page.get_by_label("Access token").fill(backend.secured.secret("admin"))
        page.keyboard.press("Enter")
        page.get_by_role("button", name="Acquire a lock").click()
        page.get_by_label("Lock", exact=True).fill(name)
        page.get_by_role("button", name="Acquire", exact=True).click()
        page.get_by_label("Name begins with").fill(name)
        page.get_by_role("link", name=name, exact=True).click()
        expect(page.get_by_text("has held this lock")).to_be_visible()
        page.get_by_role("link", name="Node 1").click()
        expect(page.get_by_text("Node 1 is the leader.")).to_be_visible()
        page.get_by_role("link", name="Overview", exact=True).click()
        expect(page).to_have_url(f"{proxy.url}/console/ui/")
    assert failed == []


@pytest.mark.parametrize("prefix", ["handover", "event"])
def test_workflow_openapi_document_is_served_behind_a_proxy_with_a_url_prefix(proxy: Proxy, prefix: str) -> None:
    assert proxy.http.get(f"/{prefix}/openapi.json").json()["paths"].keys() >= {"/v1/handovers", "/v1/status"}


@pytest.mark.long("drives a browser through a proxy")
@pytest.mark.parametrize("proxy", ["nginx"], indirect=True)
def test_workflow_web_ui_works_behind_a_proxy_with_a_url_prefix(proxy: Proxy, chromium: Browser) -> None:
    with looking(chromium, f"{proxy.url}/handover/", ignore_https_errors=True) as page:
        failed = visit(page, f"{proxy.url}/handover/ui")
        expect(page.get_by_role("button", name="Hand over a database…")).to_be_visible()
        page.get_by_role("link", name="API", exact=True).click()
        page.locator(".opblock-get", has=page.locator('[data-path="/v1/status"]')).click()
        page.get_by_role("button", name="Try it out").click()
        with page.expect_response(f"{proxy.url}/handover/v1/status") as response:
            page.get_by_role("button", name="Execute").click()
        assert response.value.ok
    assert failed == []
