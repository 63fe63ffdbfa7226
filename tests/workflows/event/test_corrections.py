"""Tests which sequences of a database's changes count as a correction."""

from dataclasses import replace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.changes import DROPPED, RESTORED, Change
from lockd.workflows.event.corrections import correction_since

DATABASE = Address.of("mysql://staging/moss_core_110_1")


def parse(text: str) -> list[Change]:
    """Parses changes such as `1:a 2:undo 3:b?`. Each has a handover and a content, and `?` marks an unknown outcome.

    `…` marks one that is still running.
    """
    changes = []
    for place, word in enumerate(text.split()):
        handover, content = word.rstrip("?…").split(":")
        content = {"undo": RESTORED, "drop": DROPPED}.get(content, content)
        change = Change(name=str(place), handover=handover, content=content)
        changes.append(replace(change, is_certain=word[-1] not in "?…", is_running=word[-1] == "…"))
    return changes


@pytest.mark.parametrize(
    ("before", "during", "expected"),
    [
        ("1:a", "", None),
        ("1:a", "2:a 3:a", None),
        ("1:a", "2:a? 2:undo?", None),
        ("1:a", "2:b…", None),
        ("1:a 2:b 2:undo", "3:a", None),
        ("1:a 2:b? 2:undo? 3:undo", "3:a", None),
        ("1:a 2:a?", "3:a", None),
        ("1:a", "2:b", ("REPLACED", "2")),
        ("1:a", "2:a 3:b 4:c", ("REPLACED", "3")),
        ("1:a", "2:b 3:a", ("REPLACED", "2")),
        ("1:a", "2:b 2:undo 2:b", ("REPLACED", "2")),
        ("", "1:a", ("REPLACED", "1")),
        ("1:a 2:b?", "3:a", ("REPLACED", "3")),
        ("1:a 2:b?", "3:b", ("REPLACED", "3")),
        ("1:a 2:b 2:undo", "3:b", ("REPLACED", "3")),
        ("1:a 2:b 2:b 2:undo", "3:b", ("REPLACED", "3")),
        ("1:a 2:b 2:b 2:undo", "3:a", ("REPLACED", "3")),
        ("1:a", "2:b 2:undo", ("ROLLED_BACK", "2")),
        ("1:a 2:b", "2:undo", ("ROLLED_BACK", "2")),
        ("1:a 2:b", "2:b 2:undo", ("ROLLED_BACK", "2")),
        ("1:a", "2:b 3:drop", ("DROPPED", "3")),
        ("1:a", "2:b?", ("UNKNOWN", "2")),
        ("1:a", "2:drop?", ("UNKNOWN", "2")),
    ],
)
def test_only_a_change_that_may_bring_other_content_is_a_correction(before, during, expected):
    last_seen = str(len(before.split()) - 1)
    found = correction_since(DATABASE, parse(f"{before} {during}"), last_seen)
    assert (found and (found["kind"], found["handover"])) == expected


@pytest.mark.parametrize(
    ("console", "url"),
    [("https://a.org/ui/", "https://a.org/ui/handover?token=x%2By"), ("javascript:alert(1)//", ""), ("", "")],
)
def test_correction_links_only_to_a_console_on_the_web(console, url):
    change = Change(name="0", handover="x+y", content="a", console=console)
    found = correction_since(DATABASE, [change], "")
    assert found
    assert found["url"] == url
