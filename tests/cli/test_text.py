"""Tests the formatting of durations, tables, wrapped prose and shell arguments."""

import re
import time

import pytest

from lockd.cli.output.text import aligned, columns, duration, local_time, shell_word, shortened, since, wrapped
from lockd.escape import escaped
from tests.support.time_zones import time_zone


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0s"),
        (-1, "0s"),
        (0.04, "0.0s"),
        (0.44, "0.4s"),
        (9.9, "9.9s"),
        (10.9, "10s"),
        (59.9, "59s"),
        (63, "1m03s"),
        (3599, "59m59s"),
        (7500, "2h05m"),
        (86400 * 3 + 4 * 3600 + 59, "3d04h"),
    ],
)
def test_cli_formats_a_number_of_seconds_as_a_readable_duration(seconds: float, text: str) -> None:
    assert duration(seconds) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("mysql://u@host:3306/db", "mysql://u@host:3306/db"),
        ("a b", "a b"),
        ("Zürich 東京", "Zürich 東京"),
        ("a\nb\t\x00", "a\\nb\\t\\x00"),
        ("\x1b[2J\x9b", "\\x1b[2J\\x9b"),
        ("\u202e\u2028\ufeff", "\\u202e\\u2028\\ufeff"),
        ("a\\nb", "a\\\\nb"),
        ("\udcff", "\\udcff"),
        ("\xa0", "\\xa0"),
    ],
)
def test_cli_escapes_unprintable_characters(text: str, shown: str) -> None:
    assert escaped(text) == shown
    assert escaped(text).isprintable()


def test_escaping_control_characters_for_cli_output_can_leave_newlines_and_tabs_unchanged() -> None:
    assert escaped("a\n\tb\x1b", keep="\n\t") == "a\n\tb\\x1b"


@pytest.mark.parametrize(
    ("text", "word"),
    [("a", "a"), ("a b", "'a b'"), ("it's", "'it'\"'\"'s'"), ("", "''"), ("\u202e'\\", "$'\\u202e\\'\\\\'")],
)
def test_printed_shell_arguments_are_quoted_if_they_are_empty_or_have_special_characters(text: str, word: str) -> None:
    assert shell_word(text) == word


def test_table_aligns_columns_and_omits_empty_ones() -> None:
    assert aligned(("A", "LONG"), [("xxx", ""), ("y", "z")]) == ["A    LONG", "xxx", "y    z"]
    assert aligned(("A", "B", "C"), [("x", "", "1"), ("y", "", "2")]) == ["A  C", "x  1", "y  2"]
    assert aligned(("A", "B"), []) == ["A  B"]


def test_table_aligns_wide_and_combining_characters() -> None:
    assert aligned(("A", "B"), [("東京", "1"), ("e\u0301", "2")]) == ["A     B", "東京  1", "e\u0301     2"]


@pytest.mark.parametrize(
    ("text", "width", "shown"),
    [
        ("nightly", 7, "nightly"),
        ("nightly-report", 7, "nig…ort"),
        ("nightly-report", 8, "nigh…ort"),
        ("東京タワー", 7, "東…ー"),
    ],
)
def test_text_too_wide_for_its_column_is_shortened_in_the_middle(text: str, width: int, shown: str) -> None:
    assert shortened(text, width) == shown
    assert columns(shown) <= width


def test_table_that_is_too_wide_is_shortened_or_printed_one_field_per_line() -> None:
    headings, rows = ("NAME", "TERM", "OWNER"), [("a" * 30, "3", "b" * 30), ("short", "4", "c")]
    whole = aligned(headings, rows)
    assert whole[1] == f"{'a' * 30}  3     {'b' * 30}"
    fitted = aligned(headings, rows, 40, flexible=("NAME", "OWNER"))
    assert max(map(columns, fitted)) == 40
    assert [line.split() for line in fitted][2] == ["short", "4", "c"]
    assert aligned(headings, rows, 62, spare=("TERM",))[0].split() == ["NAME", "OWNER"]
    assert aligned(headings, rows, 40) == [
        f"NAME   {'a' * 30}",
        "TERM   3",
        f"OWNER  {'b' * 30}",
        "",
        "NAME   short",
        "TERM   4",
        "OWNER  c",
    ]


def test_wide_table_drops_an_important_column_only_if_truncating_its_text_is_not_enough() -> None:
    headings, rows = ("ID", "MESSAGE"), [("a" * 30, "b" * 30)]

    def first_line(width: int) -> list[str]:
        return aligned(headings, rows, width, flexible=("MESSAGE",), last_resort=("MESSAGE",))[0].split()

    assert (first_line(50), first_line(35), first_line(20)) == (["ID", "MESSAGE"], ["ID"], ["ID", "a" * 30])


def test_cli_line_wrapping_never_splits_a_word_or_a_suggested_command() -> None:
    line = "  the nightly backup holds it: lockd unlock a --token 1"
    assert wrapped(line, 20) == ["  the nightly backup", "    holds it:", "    lockd unlock a --token 1"]
    assert wrapped(line, float("inf")) == [line]
    assert wrapped("  lockd unlock a --token 1", 10) == ["  lockd unlock a --token 1"]
    assert wrapped("lockd: failed; see `lockd member list`.", 20) == ["lockd: failed; see", "  `lockd member list`."]
    assert wrapped("lockd: lockd has no option --wat", 20) == ["lockd: lockd has no", "  option --wat"]
    assert wrapped("東京 東京 東京", 10) == ["東京 東京", "  東京"]


def test_formatted_time_includes_the_time_zone() -> None:
    with time_zone("Europe/Berlin"):
        assert re.fullmatch(r"(\d+ \w+ )?\d\d:\d\d CES?T", since(60))
        assert re.fullmatch(r"\d+ \w+ \d\d:\d\d CES?T", since(86400))


def test_cli_timestamps_omit_the_date_if_it_is_today() -> None:
    hour, now = 3600, time.time()  # The tests of this folder run at about noon, local time.
    for hours in (-10, 0, 11):
        assert re.fullmatch(r"\d\d:\d\d UTC", since(hours * hour))
        assert re.fullmatch(r"\d\d:\d\d:\d\d", local_time(now - hours * hour))
    for hours in (-13, 14):
        assert re.fullmatch(r"\d+ \w+ \d\d:\d\d UTC", since(hours * hour))
        assert re.fullmatch(r"\d\d \w+ \d\d:\d\d:\d\d", local_time(now - hours * hour))
