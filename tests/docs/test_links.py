"""The pages link to files and headings that exist, and README.md leads to every page."""

import re
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from tests.conventions.sources import FENCED, PAGES, ROOT, product_files

LINK = re.compile(r"\]\(([^()\s]+)\)")
SOURCE = re.compile(r"`((?:lockd|pyclient|tests|bench|scripts)/[\w/]+\.py)\b")
CITED = re.compile(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?")
HEADING = re.compile(r"^#+ +(.+?)$", re.MULTILINE)


@cache
def prose(page: Path) -> str:
    return FENCED.sub("", page.read_text())


def links(page: Path) -> list[tuple[Path, str]]:
    """The files and headings of the repository that a page links to."""
    inside = [link for link in LINK.findall(prose(page)) if "://" not in link and not link.startswith("mailto:")]
    return [(_target(page, link.partition("#")[0]), link.partition("#")[2]) for link in inside]


def _target(page: Path, path: str) -> Path:
    target = (page.parent / path).resolve() if path else page
    index = target / "README.md"
    return index if index.exists() else target


@cache
def anchors(page: Path) -> set[str]:
    """As GitHub makes them from the headings of a page."""
    found: list[str] = []
    for heading in HEADING.findall(prose(page)):
        text = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading)
        found.append(re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-"))
    repeated = {f"{slug}-{number}" for slug, count in Counter(found).items() for number in range(1, count)}
    return {*found, *repeated}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_linked_files_and_anchors_exist(page: Path) -> None:
    missing = [str(file) for file, _ in links(page) if not file.exists()]
    assert not missing
    unknown = [
        f"{file.relative_to(ROOT)}#{anchor}"
        for file, anchor in links(page)
        if anchor and file.suffix == ".md" and anchor not in anchors(file)
    ]
    assert not unknown


def test_source_files_mentioned_in_the_docs_exist() -> None:
    named = {(str(page.relative_to(ROOT)), file) for page in PAGES for file in SOURCE.findall(page.read_text())}
    assert named
    assert not [(page, file) for page, file in named if not (ROOT / file).is_file()]


def test_every_docs_page_is_reachable_by_links_from_the_readme() -> None:
    reached, todo = set[Path](), [ROOT / "README.md"]
    while todo:
        page = todo.pop()
        if page not in reached:
            reached.add(page)
            todo += [file for file, _ in links(page) if file.suffix == ".md" and file.exists()]
    assert not set(PAGES) - reached


def test_pages_and_headings_that_the_source_cites_exist() -> None:
    others = ("*.yml", "lockd/proto/*.proto", "lockd/**/console/**/*.js", "packaging/*/*.yml", "examples/*/*.yml")
    files = [*product_files(), *(file for pattern in others for file in ROOT.glob(pattern))]
    cited = {found for file in files for found in CITED.findall(file.read_text())}
    assert cited
    assert not [page for page, _ in cited if not (ROOT / page).exists()]
    assert not [(page, anchor) for page, anchor in cited if anchor and anchor not in anchors(ROOT / page)]


@pytest.mark.parametrize(("package", "settings"), [("lockd", "cluster.yml"), ("lockd-client", "client.toml")])
def test_debian_package_contains_the_page_that_its_settings_cite(package: str, settings: str) -> None:
    debian = ROOT / "packaging" / "debian"
    installed = r"usr/share/doc/lockd/(\S+\.md)"
    (cited,) = re.findall(installed, (debian / settings).read_text())
    symlinks = re.findall(f"{installed} {installed}", (debian / f"{package}.links").read_text())
    targets = {link: target for target, link in symlinks}
    assert (ROOT / "docs" / targets.get(cited, cited)).exists()
