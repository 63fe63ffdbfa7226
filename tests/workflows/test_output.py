"""Tests that a command's output is cheap to show, and is never cut inside a password."""

import sys
import threading
from collections.abc import Mapping
from pathlib import Path

import pytest

from lockd.output_tails import OUTPUT_MAX, safe_tail
from lockd.supervision import runner
from lockd.workflows import subprocesses
from lockd.workflows.event.checks import EVENT_MAX
from lockd.workflows.passwords import mask_passwords
from lockd.workflows.steps import Stopped
from lockd.workflows.subprocesses import LIVE_OUTPUT_MAX, output_interval
from tests.support.eventually import TIMEOUT_S

LINES = (  # Only passwords contain Z.
    "from mysql://ada:ZZZZ@db:3306/genes done\n",
    "from mysql://ada:12/Z Z@Z/Z?Z@db/genes\n",
    "from ada:ZZZZ@db:3306/genes\n",
    "dump --password='ZZ ZZ' genes\n",
    '{"password": "ZZ ZZ"}\n',
    "DBI:mysql:host=db;password=ZZ ZZ;port=1\n",
    "50% of ftp://ada:ZZZZ@db/genes\r",
    "from mysql://ada:ZZa warning\nZZ@db/genes\n",
)


@pytest.mark.parametrize("line", LINES)
def test_output_that_is_cut_anywhere_shows_no_part_of_a_password(line: str) -> None:
    for cut in range(1, len(line)):
        assert "Z" not in mask_passwords(safe_tail(line + line[:cut], OUTPUT_MAX, is_cut=True))
        assert "Z" not in mask_passwords(safe_tail(line, cut, is_cut=False))


@pytest.mark.slow
@pytest.mark.parametrize("filler", ["a line\n", "no end of line "])
def test_password_that_the_supervisor_has_cut_is_not_shown(filler: str) -> None:
    kept = ("ZZ@db/genes " + (LINES[0].strip() + filler) * 2000)[: runner.OUTPUT_MAX]
    shown = safe_tail(kept, OUTPUT_MAX, is_cut=False)
    assert "Z" not in shown
    assert len(shown) > 0.9 * OUTPUT_MAX


def test_long_token_that_the_supervisor_has_cut_is_not_shown() -> None:
    token = "Z" * 8000
    shown = safe_tail((token[1:] + "a line\n" * 10_000)[: runner.OUTPUT_MAX], OUTPUT_MAX, [token], is_cut=False)
    assert "Z" not in shown
    assert len(shown) > 0.9 * OUTPUT_MAX


@pytest.mark.slow
def test_token_that_arrives_in_two_parts_is_never_shown(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("GITHUB_TOKEN", "Z" * 40)
    monkeypatch.setattr(subprocesses, "OUTPUT_INTERVAL_S", 0)
    shown: list[str] = []

    def show(output: Mapping[str, str]) -> None:
        shown.append(output["stdout"])
        (tmp_path / "shown").touch()

    script = f"printf 'with {'Z' * 25}'; until [ -e {tmp_path}/shown ]; do sleep 0.05; done; echo {'Z' * 15}"
    result = subprocesses.run(["sh", "-c", script], "", {}, threading.Event().wait, lambda: TIMEOUT_S, on_output=show)
    assert shown[0] == "with "
    assert result.stdout == "with ***\n"


def test_known_password_is_masked_before_the_cut() -> None:
    assert safe_tail("mysql -pZZZZ genes", 8, ["ZZZZ"], is_cut=False) == "** genes"


@pytest.mark.parametrize("text", ["error: disk full", '{"url": "http://db:8080"}', "see http://db:8080", "a=1"])
def test_last_line_of_a_finished_command_needs_no_line_end(text: str) -> None:
    assert safe_tail(text, OUTPUT_MAX, is_cut=False) == text


@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("text", ['{"url":"https://example.org","rows":5}', 'done\n["docker://ubuntu:22.04"]'])
def test_json_without_a_line_end_stays_whole(text: str, is_cut: bool) -> None:
    assert mask_passwords(safe_tail(text, OUTPUT_MAX, is_cut=is_cut)) == text


@pytest.mark.slow
@pytest.mark.parametrize("text", ["built docker://ubuntu:22.04 in 5 s", "https://example.org,rows:many"])
def test_last_line_of_a_successful_command_stays_whole(text: str) -> None:
    result = subprocesses.run(["printf", text], "", {}, threading.Event().wait, lambda: TIMEOUT_S)
    assert mask_passwords(result.stdout) == text


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["kill -9 $$", "exit 137", "exit 1"])
def test_command_that_dies_inside_a_password_shows_none_of_it(ending: str) -> None:
    command = ["sh", "-c", f"printf 'one\\nmysql://ada:ZZ'; {ending}"]
    result = subprocesses.run(command, "", {}, threading.Event().wait, lambda: TIMEOUT_S)
    assert result.stdout in ("one\nmysql:", "one\nmysql://ada:***")


@pytest.mark.slow
def test_running_command_shows_a_short_tail_and_a_stopped_one_the_full_tail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocesses, "output_interval", lambda _age, _size: 0)
    shown: list[Mapping[str, str]] = []

    def pause(seconds: float) -> None:
        if shown and "last" in shown[-1]["stdout"]:
            raise Stopped
        threading.Event().wait(seconds)

    program = "import signal; print('line\\n' * 20000, end='last ftp://ada:ZZ', flush=True); signal.pause()"
    with pytest.raises(Stopped):
        subprocesses.run([sys.executable, "-c", program], "", {}, pause, lambda: TIMEOUT_S, on_output=shown.append)
    *live, final = (each["stdout"] for each in shown)
    assert max(map(len, live)) == LIVE_OUTPUT_MAX
    assert len(final) > 0.99 * OUTPUT_MAX
    assert final.endswith("line\nlast ftp:")


@pytest.mark.parametrize(("size", "megabytes"), [(2 * LIVE_OUTPUT_MAX, 25), (EVENT_MAX + 2 * LIVE_OUTPUT_MAX, 90)])
def test_output_of_a_whole_day_writes_little(size: int, megabytes: int) -> None:
    age = 0.0
    written = 0
    while age < 86_400:
        written += size
        age += output_interval(age, size)
    assert written < megabytes * 1e6
