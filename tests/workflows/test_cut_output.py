"""Tests that the result of a command shows no part of a password, whichever way the command was cut off."""

import json

import pytest

from lockd.workflows import subprocesses

OUTPUT = "connecting as ada:S3c"


def result_of(**ending):
    leftovers: dict[str, object] = {"killed_work": [], "killed_daemons": [], "background_failure": None}
    report = {"status": 0, "timed_out": False, **leftovers, "stdout": OUTPUT, "stderr": OUTPUT, **ending}
    return subprocesses._parse_result(json.dumps(report).encode(), "dump", ["t0ken"])


@pytest.mark.parametrize(
    "ending",
    [
        {"timed_out": True},
        {"killed_work": ["`gzip` (pid 7)"]},
        {"killed_daemons": ["`ssh` (pid 7)"]},
        {"status": -1},
        {"status": 124},
        {"status": 137},
    ],
)
def test_last_line_of_an_interrupted_command_ends_before_a_possible_password(ending):
    result = result_of(**ending)
    assert result.stdout == result.stderr == "connecting as ada:"


@pytest.mark.parametrize("status", [0, 1])
def test_last_line_of_a_command_that_ended_by_itself_is_kept(status):
    assert result_of(status=status).stdout == OUTPUT


def test_shortened_command_line_of_a_leftover_process_ends_before_a_possible_password():
    assert result_of(killed_work=["`dump ada:S3c…` (pid 7)"]).killed_work == ("`dump ada:…` (pid 7)",)


def test_command_line_of_a_leftover_process_shows_no_part_of_a_known_secret():
    result = result_of(killed_daemons=["`put t0ken t0k…` (pid 7)", "`put t0ken` (pid 8)"])
    assert result.killed_daemons == ("`put *** …` (pid 7)", "`put ***` (pid 8)")
