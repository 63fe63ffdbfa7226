"""Tests in a browser that Swagger UI shows the API and sends a request, without violating its security policy."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.gateway.console.browsing import browser, looking, nodes


@pytest.mark.external
def test_apidocs_page_can_execute_a_lock_call(tmp_path: Path) -> None:
    with nodes(tmp_path, 1) as cluster, browser() as chromium, looking(chromium, cluster.url()) as page:
        page.goto("/apidocs")
        lock = page.locator("#operations-LockService-Lock")
        lock.locator(".opblock-summary-control").click()
        lock.get_by_role("button", name="Try it out").click()
        lock.get_by_role("button", name="Execute").click()
        expect(lock.locator(".live-responses-table")).to_contain_text('"outcome": "GRANTED"')
        with cluster.client() as client:
            assert client.is_locked("nightly-report")
