"""Sphinx's settings for the manual as a site. `make site` builds it.

The pages are read where they lie, and docs/README.md is the table of contents: its headings are the parts of the
navigation, and the links that begin its list items or table rows are the pages. README.md is the front page.
"""

import re
from pathlib import Path
from posixpath import join, normpath
from typing import TYPE_CHECKING

from pygments.lexers.special import TextLexer

if TYPE_CHECKING:
    from sphinx.application import Sphinx

ROOT = Path(__file__).resolve().parents[2]
CONTENTS = "docs/README"
PAGES_OF_CONTENTS = ("docs/adr/README", "docs/clients/languages")
OUTSIDE_NAVIGATION = (CONTENTS, "pyclient/README")

project = "lockd"
release = re.findall(r'^version = "(.+?)"', (ROOT / "pyproject.toml").read_text(), re.MULTILINE)[0]
html_title = f"lockd {release}"

root_doc = "README"
include_patterns = [
    "README.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "SECURITY.md",
    "bench/README.md",
    "docs/**.md",
    "examples/README.md",
    "pyclient/README.md",
    "packaging/**.md",
    "tests/compatibility/README.md",
]
exclude_patterns = [".*", "build", "dist", "**/node_modules"]

extensions = ["myst_parser"]
myst_heading_anchors = 4
highlight_language = "text"  # of a block that names none

html_theme = "furo"
html_static_path = ["style.css"]
html_css_files = ["style.css"]
html_copy_source = False
html_show_copyright = False
html_show_sphinx = False
html_theme_options = {"navigation_with_keys": True}

ROW = re.compile(r"^[|-] \[[^]]+\]\(([^)#]+)\.md\)", re.MULTILINE)
TREE = "\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def navigation(page: str, text: str) -> str:
    """Returns the hidden directives that add the links of a contents page to the navigation."""
    added = ""
    for part in re.split(r"^#+ ", text, flags=re.MULTILINE)[1:]:
        pages = [normpath(join("/", page, "..", to)) for to in ROW.findall(part)]
        added += TREE.format(caption=part.partition("\n")[0], pages="\n".join(pages)) if pages else ""
    return added


def add_navigation(app: Sphinx, page: str, text: list[str]) -> None:
    if page == root_doc:
        contents = ROOT / f"{CONTENTS}.md"
        app.env.note_dependency(contents)
        text[0] += navigation(CONTENTS, contents.read_text()).replace(f"\n/{root_doc}\n", "\nOverview <self>\n")
    elif page in PAGES_OF_CONTENTS:
        text[0] += navigation(page, text[0])
    elif page in OUTSIDE_NAVIGATION:
        text[0] = f"---\norphan: true\n---\n{text[0]}"


def setup(app: Sphinx) -> None:
    app.add_lexer("crontab", TextLexer)
    app.add_lexer("haproxy", TextLexer)
    app.connect("source-read", add_navigation)
