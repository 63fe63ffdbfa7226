"""Tests the pages that keep the site's old addresses working. `make site` checks the real table."""

from pathlib import Path

import pytest

from scripts.manual.redirects import TABLE, write_redirects
from tests.gateway.console.browsing import CHROMIUM, browser, looking

SECTIONS = ("title", "install", "first-state", "second", "second-state", "limits")


def build(root: Path, table: str) -> list[str]:
    """Makes a repository with the one page docs/new, and its site. Returns the problems of the given redirects."""
    for name, text in {
        TABLE: table,
        "docs/new.md": "",
        "site/docs/new.html": "".join(f'<section id="{each}"></section>' for each in SECTIONS),
        "site/docs/stale.html": "",
    }.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return write_redirects(root, root / "site")


@pytest.mark.parametrize(
    ("old", "target", "problem"),
    [
        ("docs/old", "docs/gone", "docs/old leads to docs/gone, which is not a page"),
        ("docs/old", "docs/stale", "docs/old leads to docs/stale, which is not a page"),
        ("docs/old", "docs/new#gone", "docs/old leads to docs/new, which has no section #gone"),
        ("docs/new", "docs/new#second", "docs/new is still a page, which the redirect would replace"),
    ],
)
def test_bad_redirect_is_reported_and_not_written(tmp_path: Path, old: str, target: str, problem: str) -> None:
    assert build(tmp_path, f'"{old}" = "{target}"') == [f"{TABLE}: {problem}"]
    assert not [page for page in tmp_path.rglob("*.html") if "refresh" in page.read_text()]


@pytest.mark.external
@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_old_address_leads_a_browser_to_the_new_section(tmp_path: Path) -> None:
    assert build(tmp_path, '"index" = "docs/new"\n"docs/old" = "docs/new#second"') == []
    site = f"{(tmp_path / 'site').as_uri()}/"
    with browser() as chromium:
        with looking(chromium, site) as page:
            for old, new in {
                "index.html": "docs/new.html",
                "docs/old.html": "docs/new.html#second",
                "docs/old.html#limits": "docs/new.html#limits",
                "docs/old.html#install": "docs/new.html#install",
                "docs/old.html#state": "docs/new.html#second-state",
                "docs/old.html#renamed": "docs/new.html#second",
            }.items():
                page.goto(site + old, wait_until="commit")
                page.wait_for_url(site + new)
        with looking(chromium, site, java_script_enabled=False) as page:
            page.goto(f"{site}docs/old.html#limits", wait_until="commit")
            page.wait_for_url(f"{site}docs/new.html#second")
