"""Tests that a recording returns each release's description as it was added."""

from pathlib import Path

import pytest

from tests.compatibility import python_api, settings
from tests.compatibility.interfaces import PYTHON, SETTINGS
from tests.compatibility.recording import Recording
from tests.compatibility.released import COMMITS, NEWEST, releases

FIRST, SECOND, THIRD = COMMITS[:3]

APIS = {
    FIRST: ["# module m", "class A:", "    x: int", "class B:", "    x: int", "def f(a): ..."],
    SECOND: ["# module m", "class A(B):", "    y: int", "class B:", "    x: int", "def f(a, b = 0): ..."],
    THIRD: ["# module m", "class A(B):", "    x: int", "B: type[B]", "# module n", "class B:", "    x: int"],
}


def recorded(path: Path, commits: list[str]) -> Recording:
    recording = Recording(path, python_api.entries)
    for count, commit in enumerate(commits):
        recording.add(commit, APIS[commit], commits[:count])
    return recording


@pytest.mark.parametrize("commits", [[FIRST, SECOND, THIRD], [FIRST, THIRD, SECOND], [FIRST, SECOND, THIRD, FIRST]])
def test_recording_keeps_lines_that_a_later_release_changes_moves_or_brings_back(commits: list[str], tmp_path: Path):
    recording = recorded(tmp_path / "python.txt", commits)
    assert {commit: recording.lines_of(commit) for commit in APIS} == APIS


def test_each_line_is_stored_once_with_the_release_that_introduced_it(tmp_path: Path):
    recording = recorded(tmp_path / "python.txt", [FIRST, SECOND])
    assert [row.split(maxsplit=1) for row in recording.path.read_text().splitlines()] == [
        [f"{FIRST}..", "# module m"],
        [f"{SECOND}..", "class A(B):"],
        [f"{FIRST}..{FIRST}", "class A:"],
        [f"{FIRST}..{FIRST}", "x: int"],
        [f"{SECOND}..", "y: int"],
        [f"{FIRST}..", "class B:"],
        [f"{FIRST}..", "x: int"],
        [f"{FIRST}..{FIRST}", "def f(a): ..."],
        [f"{SECOND}..", "def f(a, b = 0): ..."],
    ]


@pytest.mark.parametrize("recording", [PYTHON, SETTINGS], ids=lambda recording: recording.path.name)
def test_recording_the_newest_release_again_changes_nothing(recording: Recording, tmp_path: Path):
    copy = Recording(tmp_path / "copy", recording.entries)
    copy.path.write_text(recording.path.read_text())
    copy.add(NEWEST, recording.lines_of(NEWEST), releases())
    assert copy.path.read_text() == recording.path.read_text()


def test_settings_round_trip_through_lines():
    described = {"no file": {"a.b": "", "c[0]": "x: y = z\n"}, "all.yml": {"a.b": "1"}}
    assert settings.from_lines(settings.as_lines(described)) == described
