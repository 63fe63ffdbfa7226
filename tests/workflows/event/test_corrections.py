"""Tests which sequences of a database's changes count as a correction."""

from dataclasses import replace

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.changes import DROPPED, RESTORED, SWAPPED, Change
from lockd.workflows.event.corrections import correction_since

DATABASE = Address.of("mysql://staging/moss_core_110_1")
ACTIONS = {"swap": SWAPPED, "undo": RESTORED, "drop": DROPPED}


def parse(text: str) -> list[Change]:
    """Parses changes such as `1:swap 1:undo 2:drop?`. Each has a handover and an action.

    `?` marks an unknown outcome, and `…` a change that is still running.
    """
    changes = []
    for place, word in enumerate(text.split()):
        handover, action = word.rstrip("?…").split(":")
        change = Change(name=str(place), handover=handover, action=ACTIONS[action])
        changes.append(replace(change, is_certain=word[-1] not in "?…", is_running=word[-1] == "…"))
    return changes


@pytest.mark.parametrize(
    ("before", "during", "expected"),
    [
        ("1:swap", "", None),
        ("1:swap 2:swap? 2:undo", "", None),
        ("1:swap", "2:swap…", None),
        ("", "1:swap", ("REPLACED", "1")),
        ("1:swap", "2:swap 3:swap", ("REPLACED", "2")),
        ("1:swap", "2:swap? 3:swap", ("REPLACED", "3")),
        ("1:swap", "2:swap 2:undo 2:swap", ("REPLACED", "2")),
        ("1:swap", "2:swap 2:undo", ("ROLLED_BACK", "2")),
        ("1:swap 2:swap", "2:undo", ("ROLLED_BACK", "2")),
        ("1:swap", "2:swap 3:drop", ("DROPPED", "3")),
        ("1:swap", "2:swap?", ("UNKNOWN", "2")),
        ("1:swap", "2:swap? 2:undo?", ("UNKNOWN", "2")),
        ("1:swap", "2:drop?", ("UNKNOWN", "2")),
    ],
)
def test_every_change_that_has_ended_during_a_run_is_a_correction(before, during, expected):
    last_seen = str(len(before.split()) - 1)
    found = correction_since(DATABASE, parse(f"{before} {during}"), last_seen)
    assert (found and (found["kind"], found["handover"])) == expected


@pytest.mark.parametrize(
    ("console", "url"),
    [("https://a.org/ui/", "https://a.org/ui/handover?token=x%2By"), ("javascript:alert(1)//", ""), ("", "")],
)
def test_correction_links_only_to_a_console_on_the_web(console, url):
    change = Change(name="0", handover="x+y", action=SWAPPED, console=console)
    found = correction_since(DATABASE, [change], "")
    assert found
    assert found["url"] == url
