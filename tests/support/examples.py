"""Extracts sections and Python examples from the pages in docs/, so that tests can run them."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
EXAMPLES = DOCS.with_name("examples")


def section(page: str, heading: str = "") -> str:
    """Returns the text under a second-level heading of a page, or the whole page if no heading is given."""
    text = (DOCS / page).read_text()
    if not heading:
        return text
    _, found, rest = text.partition(f"\n## {heading}\n")
    assert found, f"{page} has no section {heading!r}"
    return rest.partition("\n## ")[0]


def examples(page: str, heading: str = "") -> list[str]:
    """Returns the Python examples of a page, or of one of its sections."""
    return blocks(page, heading, "python")


def blocks(page: str, heading: str, language: str) -> list[str]:
    """Returns the code blocks in one language from a section of a page, or from all of it if the heading is empty."""
    return re.findall(rf"^```{language}\n(.*?)^```$", section(page, heading), re.DOTALL | re.MULTILINE)
