"""Starts real nodes that serve the console, and a real browser to drive it."""

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-untyped]  # it ships no types
from playwright.sync_api import Browser, Locator, Page, Route, ViewportSize, expect, sync_playwright

from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

CHROMIUM = os.environ.get("CHROMIUM") or shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The browser's executable. The headless shell has the same engine, and needs about half the CPU time."""

QUIET = ("--disable-background-networking", "--disable-component-update", "--disable-quic", "--disable-sync")
"""These Chromium flags keep the browser from contacting anything but the node."""

ODD_NAMES = (
    '<img src=x onerror="document.title=1">',
    "=1+1",
    "שלום/עולם 123",
    "a b  c/?&#%2F+",
    "..",
    "x" * 512,
)
"""These names must appear as text, and must not widen a page."""

PRESENTATION = pytest.mark.long("only checks how a page presents what the API's tests cover")
"""A page costs seconds of CPU time. The gate keeps the tests of what a page sends, permits or must not show."""

PHONE: ViewportSize = {"width": 390, "height": 844}


class Nodes(Cluster):
    """A cluster whose nodes serve HTTP."""

    def __init__(self, folder: Path, size: int, **options: Any) -> None:
        super().__init__(folder, size, **options)
        self.http_ports = {id: free_port() for id in self.nodes}

    def command(self, id: int) -> list[str]:
        return [*super().command(id), "--http", f"127.0.0.1:{self.http_ports[id]}"]

    def url(self, id: int = 1) -> str:
        scheme = "https" if "tls" in self.settings else "http"
        return f"{scheme}://127.0.0.1:{self.http_ports[id]}"

    def post(self, path: str, **fields: Any) -> Any:
        """Calls the HTTP API of node 1, which must not use TLS, and returns the response."""
        url = f"{self.url()}/v1/{path}"
        return httpx.post(url, json=fields, timeout=60, trust_env=False, verify=False).raise_for_status().json()


@contextlib.contextmanager
def nodes(folder: Path, size: int, **options: Any) -> Iterator[Nodes]:
    with Nodes(folder, size, **options) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


@contextlib.contextmanager
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=CHROMIUM or "chromium", args=QUIET)
        try:
            yield chromium
        finally:
            chromium.close()


@contextlib.contextmanager
def looking(chromium: Browser, url: str, **options: Any) -> Iterator[Page]:
    """Opens a tab in a fresh browser context. On exit, it fails if a page had an error or contacted another host."""
    context = chromium.new_context(base_url=url, **options)
    within_ms = TIMEOUT_S * 1000
    context.set_default_timeout(within_ms)
    expect.set_options(timeout=within_ms)
    faults: list[str] = []
    page = context.new_page()
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("console", lambda said: faults.append(said.text) if "Content Security Policy" in said.text else None)
    page.on("request", lambda request: None if request.url.startswith(url) else faults.append(request.url))
    try:
        yield page
    finally:
        context.close()
    assert not faults


def row(page: Page, name: str) -> Locator:
    """Finds the table row that has a link with exactly this text."""
    return page.get_by_role("row").filter(has=page.get_by_role("link", name=name, exact=True))


def fits(page: Page) -> bool:
    """Returns whether the page needs no horizontal scrolling."""
    return bool(page.evaluate("document.documentElement.scrollWidth <= innerWidth"))


def split_words(page: Page) -> list[str]:
    """Returns the words and figures that are broken across lines. Names and other text from users may be."""
    script = """() => {
        const found = [], texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), range = new Range();
        for (let text; (text = texts.nextNode()); ) {
            if (text.parentElement.closest(".said, .unseen-text")) continue;
            for (const word of text.data.matchAll(/[\\w\\u00a0]+/g)) {
                range.setStart(text, word.index);
                range.setEnd(text, word.index + word[0].length);
                if (new Set([...range.getClientRects()].map((box) => box.top)).size > 1) found.push(word[0]);
            }
        }
        return found;
    }"""
    return list(page.evaluate(script))


def check(page: Page) -> None:
    """Asserts that axe-core finds nothing in either colour scheme, and that the page needs no horizontal scrolling."""
    axe = Axe()
    page.emulate_media(color_scheme="light")
    found = axe.run(page)
    assert not found.violations_count, found.generate_report()
    page.emulate_media(color_scheme="dark")
    only_colours = "{runOnly: ['cat.color'], rules: {'color-contrast-enhanced': {enabled: false}}}"
    violations = page.evaluate(f"axe.run({only_colours}).then(found => found.violations)")
    assert not violations, violations
    assert fits(page)
    assert not (words := split_words(page)), f"{page.url} breaks these words: {words}"


def press(page: Page, text: str) -> None:
    page.get_by_role("button", name=text, exact=True).click()


def fill(page: Page, fields: dict[str, str]) -> None:
    """Fills in the fields of the open dialog, by their labels."""
    for label, text in fields.items():
        page.get_by_role("dialog").get_by_label(label, exact=True).fill(text)


def lose_response(page: Page, url: str) -> None:
    """Lets the next change that is sent to a URL arrive, and drops its response."""
    lost: list[Route] = []

    def lose(route: Route) -> None:
        if lost or route.request.method == "GET":
            route.continue_()
        else:
            lost.append(route)
            route.fetch()
            route.abort()

    page.route(url, lose)


def hold_back(page: Page, url: str) -> Callable[[], None]:
    """Keeps the next request to a URL from being sent, and returns a function that sends it."""
    held: list[Route] = []
    page.route(url, lambda route: held.append(route), times=1)

    def send() -> None:
        eventually(lambda: page.title() and held)  # Playwright calls the handler only during one of its own calls.
        held[0].continue_()

    return send


def enter(page: Page, secret: str) -> None:
    """Signs in with an access token."""
    page.get_by_label("Access token", exact=True).fill(secret)
    page.get_by_role("button", name="Sign in", exact=True).click()
