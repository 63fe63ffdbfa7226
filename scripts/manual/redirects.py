"""Writes the pages of the site that only lead to another page, as docs/site/redirects.toml lists them.

An old link to a heading keeps working if the new page has that heading, possibly with a prefix. Any other link leads to
the target's section. This module runs outside any virtual environment, so it uses only the standard library.
"""

import json
import os
import re
import tomllib
from pathlib import Path

TABLE = "docs/site/redirects.toml"
SECTION = re.compile(r'<section id="([^"]+)"')
PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>lockd</title>
<script>
const ids = {ids}, old = location.hash.slice(1);
const id = ids.find((each) => each === old) ?? ids.find((each) => each.endsWith("-" + old));
location.replace(id ? "{page}#" + id : "{address}");
</script>
<noscript><meta http-equiv="refresh" content="0; url={address}"></noscript>
<a href="{address}">Continue to the manual</a>
</html>
"""


def write_redirects(root: Path, site: Path) -> list[str]:
    """Adds the redirects of the repository at `root` to its built site, and returns what is wrong with them."""
    problems = []
    for old, target in tomllib.loads((root / TABLE).read_text()).items():
        page, _, section = target.partition("#")
        built = site / f"{page}.html"
        if (root / f"{old}.md").exists():
            problems.append(f"{TABLE}: {old} is still a page, which the redirect would replace")
        elif not (root / f"{page}.md").exists() or not built.exists():  # An earlier build may have left the HTML.
            problems.append(f"{TABLE}: {old} leads to {page}, which is not a page")
        elif section and section not in SECTION.findall(built.read_text()):
            problems.append(f"{TABLE}: {old} leads to {page}, which has no section #{section}")
        else:
            _write(site / f"{old}.html", built, section)
    return problems


def _write(path: Path, target: Path, section: str) -> None:
    ids = SECTION.findall(target.read_text())
    start = ids.index(section) if section else 0
    ids = ids[start:] + ids[:start]  # If several headings match, the old page's own should win.
    page = os.path.relpath(target, path.parent)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(PAGE.format(ids=json.dumps(ids), page=page, address=f"{page}#{section}" if section else page))
