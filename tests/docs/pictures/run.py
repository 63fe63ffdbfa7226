"""Retakes the screenshots in docs/pictures, in one run on three nodes with TLS and access tokens.

The nodes start with the history that past.py writes. The pictures need Debian's chromium-headless-shell, fonts-inter,
mariadb-server and pngquant.
"""

import base64
import os
import shutil
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import click
from playwright.sync_api import Browser, Page, expect

from tests.docs.pictures import handovers, past
from tests.docs.pictures.past import CONTENDED, DAY, DELAYED, FAILED_JOB, HOUR, INCIDENT_MS, MINUTE
from tests.gateway.console.browsing import Nodes, browser, enter, looking
from tests.support.cluster import ROOT

WIDTH = 1440
MARGIN = 7

TOKENS = {"tokens": [{"name": "admin", "role": "admin"}, {"name": "ann", "role": "admin"}]}

FONTS = """<fontconfig>
  <alias binding="strong"><family>sans</family><prefer><family>Inter</family></prefer></alias>
  <alias binding="strong"><family>system-ui</family><prefer><family>Inter</family></prefer></alias>
  <include>/etc/fonts/fonts.conf</include>
</fontconfig>"""


def morning_zone() -> ZoneInfo:
    """Returns a time zone in which it is now between 9 and 10 o'clock, so that the night is always just over."""
    hours_ahead = (9 - datetime.now(UTC).hour + 12) % 24 - 12
    return ZoneInfo(f"Etc/GMT{-hours_ahead:+}")


def save(page: Page, file: Path, last: str) -> None:
    """Saves the page down to the end of the element `last`, so that no row is cut in half."""
    page.set_viewport_size({"width": WIDTH, "height": 1600})
    page.mouse.move(0, 0)
    expect(page.locator("#health .checks li:not(.well)", has_not_text="Jobs")).to_have_count(0)
    expect(page.locator("#health")).to_contain_text("3 of 3 up")
    box = page.locator(last).bounding_box()
    assert box
    page.screenshot(path=file, clip={"x": 0, "y": 0, "width": WIDTH, "height": box["y"] + box["height"] + MARGIN})


def take_console(page: Page, midnight_ms: int, folder: Path) -> None:
    expect(page.locator("#delays")).to_contain_text(CONTENDED)
    expect(page.locator("#attention .badge")).to_have_text(["overdue", "failed"])
    expect(page.locator("#outages li, #coverage:visible")).to_have_count(0)
    save(page, folder / "console-overview.png", "main > .columns")

    began_ms = midnight_ms + INCIDENT_MS
    page.goto(f"/ui/timeline?by=owner&name={CONTENDED}&from={began_ms - 3 * MINUTE}&until={began_ms + 55 * MINUTE}")
    page.get_by_role("button", name=f"{DELAYED} waited").click()
    expect(page.locator(".bar.blamed").first).to_be_visible()
    save(page, folder / "console-timeline.png", "#chart")

    noon_ms = midnight_ms - DAY + 12 * HOUR
    page.goto(f"/ui/timeline?prefix=billing/&from={noon_ms}&until={noon_ms + 6 * HOUR + 30 * MINUTE}")
    expect(page.locator("#rows")).to_contain_text("11 turned away")
    expect(page.locator("#outages")).to_contain_text("The cluster had no leader")
    save(page, folder / "console-skipped.png", "#chart")

    page.goto("/ui/jobs")
    expect(page.locator("#summary .bad")).to_have_text(["1 overdue", "1 failed"])
    save(page, folder / "console-jobs.png", "#table")

    page.get_by_role("link", name=FAILED_JOB).click()
    expect(page.get_by_role("region", name="Output")).to_contain_text("KeyError")
    save(page, folder / "console-failure.png", "#job")

    page.goto("/ui/lock?name=gpu")
    expect(page.locator("#holders")).to_contain_text("asked to release")
    save(page, folder / "console-lock.png", "#queue-part")


def take_phone(chromium: Browser, page: Page, file: Path) -> None:
    """Saves two pages on a phone, side by side."""
    page.set_viewport_size({"width": 390, "height": 815})
    images = ""
    for path, text in (("", "peak"), ("lock?name=deploy/shop", "What to do")):
        page.goto(f"/ui/{path}")
        expect(page.locator("main")).to_contain_text(text)
        images += f'<img src="data:image/png;base64,{base64.b64encode(page.screenshot()).decode()}">'
    sheet = chromium.new_page()
    style = "body { margin: 0; display: inline-flex; gap: 24px } img { border: 1px solid #c9ced8; border-radius: 14px }"
    sheet.set_content(f"<style>{style}</style>{images}")
    sheet.locator("body").screenshot(path=file)


def take_all(scratch: Path) -> None:
    zone = morning_zone()
    midnight = datetime.now(zone).replace(hour=0, minute=0, second=0, microsecond=0)
    locale = {"timezone_id": zone.key, "locale": "en-US", "viewport": {"width": WIDTH, "height": 1600}}
    with Nodes(scratch / "lockd", 3, tls="none", auth=TOKENS) as cluster:
        past.write([node.data for node in cluster.nodes.values()], midnight)
        cluster.start()
        cluster.wait_until_healthy()
        with cluster.client() as client:
            client.ask_hold(client.holders("gpu")[-1].token, reason="demo at 11:00", owner="bob")
        with browser() as chromium:
            with looking(chromium, cluster.url(), ignore_https_errors=True, **locale) as page:
                page.goto("/ui/")
                enter(page, cluster.secured.secret("ann"))
                take_console(page, int(1000 * midnight.timestamp()), scratch)
                take_phone(chromium, page, scratch / "console-phone.png")
            with handovers.serving(scratch / "handovers", cluster) as url, looking(chromium, url, **locale) as page:
                page.goto("/ui/")
                enter(page, cluster.secured.secret("ann"))
                expect(page.locator("#rows")).to_contain_text("blocked by")
                save(page, scratch / "handovers.png", "#table")


@click.command(help=__doc__)
@click.option("--to", type=click.Path(file_okay=False, exists=True, path_type=Path), default=ROOT / "docs/pictures")
def main(to: Path) -> None:
    if not shutil.which("pngquant") or subprocess.run(["fc-list", "--quiet", "Inter"], check=False).returncode:
        raise click.ClickException("this needs pngquant and the font Inter: apt-get install pngquant fonts-inter")
    with tempfile.TemporaryDirectory(prefix="pictures-") as name:
        scratch = Path(name)
        (scratch / "fonts.conf").write_text(FONTS)
        os.environ["FONTCONFIG_FILE"] = str(scratch / "fonts.conf")
        take_all(scratch)
        for file in sorted(scratch.glob("*.png")):
            subprocess.run(["pngquant", "--nofs", "--speed=1", "--force", "--output", to / file.name, file], check=True)
            click.echo(f"{to / file.name}: {(to / file.name).stat().st_size // 1000} kB")


if __name__ == "__main__":
    main()
