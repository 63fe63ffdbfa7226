"""docs/README.md is the site's table of contents. `make site` checks the rest: links, headings, and what is loaded."""

import re
from importlib.util import module_from_spec, spec_from_file_location
from types import ModuleType

import pytest

from tests.conventions.sources import ROOT

CONTENTS = "docs/README.md"


@pytest.fixture(scope="module")
def conf() -> ModuleType:
    pytest.importorskip("pygments")
    spec = spec_from_file_location("conf", ROOT / "docs" / "site" / "conf.py")
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_each_page_has_one_place_in_the_navigation(conf: ModuleType) -> None:
    lines = conf.navigation("docs/README", (ROOT / CONTENTS).read_text()).splitlines()
    found = [line for line in lines if line.startswith("/")]
    files = [page for page in (ROOT / "docs").rglob("*.md") if page.parent.name != "adr"]
    pages = {f"/{page.relative_to(ROOT).with_suffix('')}" for page in files} - {"/docs/README"}
    assert pages <= set(found)
    assert len(found) == len(set(found))


def test_docs_site_navigation_is_built_from_the_links_in_the_table_of_contents(conf: ModuleType) -> None:
    text = "# All\n\n## First\n\n| [a](a.md) | x |\n| [b](../b.md) | [c](c.md) |\n\n## Second\n\nNothing.\n"
    assert re.findall(r":caption: (.*)\n\n(.*?)\n```", conf.navigation("docs/README", text), re.DOTALL) == [
        ("First", "/docs/a\n/b")
    ]
