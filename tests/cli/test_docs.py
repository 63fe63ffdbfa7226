"""Checks that docs/reference/cli.md agrees with the commands' help, exit codes and JSON output."""

import re
from dataclasses import fields
from typing import Any

import click
import pytest

import lockd_client
from lockd.cli import exits, main
from lockd.cli.commands.run import HELP_SECTIONS
from lockd.cli.output.locks import info_json
from lockd.daemon.reload import _RELOADED
from lockd_client.proto import event_pb2, handover_pb2
from scripts.manual.commands import WIDTH, help_texts
from tests.cli.command import ROOT, run

DOCS = ROOT / "docs" / "reference/cli.md"
TEXT = DOCS.read_text()


def table(heading: str) -> list[list[str]]:
    """Returns the rows of the table under a heading."""
    section = re.split(r"^##+ ", TEXT.partition(f" {heading}\n")[2], maxsplit=1, flags=re.MULTILINE)[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]
    return rows[2:]


def documented(heading: str) -> set[str]:
    return {name for row in table(heading) for name in re.findall(r"`(\w+)`", row[0])}


def names(kind: type) -> set[str]:
    return {each.name for each in fields(kind)}


@pytest.mark.slow
def test_every_cli_option_appears_in_its_commands_help_or_in_the_top_level_help() -> None:
    texts = dict(help_texts())
    row = re.compile(r"^  (?:-\w, )?(--?[\w-]+)", re.MULTILINE)
    for title, text in texts.items():
        command: Any = main
        for word in title.split()[1:]:
            command = command.commands[word]
        described = set(row.findall(text + texts["lockd"] if "[connection options]" in text else text))
        assert {option.opts[-1] for option in command.params if isinstance(option, click.Option)} <= described, title
    assert [title for title, text in texts.items() if "--cacert" in row.findall(text)] == ["lockd"]


@pytest.mark.slow
def test_help_of_run_lists_each_option_once_and_under_a_heading_of_its_subject() -> None:
    text = dict(help_texts())["lockd run"]
    listed = re.findall(r"^  (?:-\w, )?(--[\w-]+)", text[text.index("Examples:") :], re.MULTILINE)
    assert listed == [*(option for options in HELP_SECTIONS.values() for option in options), "--help"]


@pytest.mark.slow
def test_short_help_of_run_fits_one_screen_and_spells_options_as_the_full_help_does() -> None:
    short, full = run(None, "run", "-h"), run(None, "run", "--help")
    assert (short.exit_code, full.exit_code) == (0, 0)
    lines = short.stdout.splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) <= WIDTH
    assert lines[0] == dict(help_texts())["lockd run"].splitlines()[0]
    option = re.compile(r"^  (-.+?)  ", re.MULTILINE)
    assert set() < set(option.findall(short.stdout)) < set(option.findall(full.stdout))


@pytest.mark.slow
def test_help_of_serve_names_every_setting_that_sighup_applies() -> None:
    text = " ".join(dict(help_texts())["lockd serve"].split())
    applied = text.partition("SIGHUP")[2].partition("Any other change")[0]
    wording = {"auth": "access tokens", "tls": "certificates"}
    for name in _RELOADED:
        assert ("peer secrets" if "peer_secret" in name else wording.get(name, name)) in applied


def test_top_level_help_lists_every_command_in_a_short_group_before_the_connection_options() -> None:
    sections = dict(help_texts())["lockd"].partition("Connection options")[0].split("\n\n")
    groups = [re.findall(r"^  ([a-z]+)  ", section, re.MULTILINE) for section in sections]
    assert [name for group in groups for name in group] == list(main.commands)
    assert max(map(len, groups)) < 8
    assert ["handover", "event"] in groups


def test_documented_exit_codes_have_the_meanings_that_the_help_gives() -> None:
    assert set() < {(int(row[0]), row[1]) for row in table("Exit codes")} <= set(exits.MEANINGS.items())


def test_documented_json_fields_of_a_lock_exist_in_the_cli_output() -> None:
    free = lockd_client.LockInfo(
        name="a", holders=(), waiters=(), holders_count=0, waiters_count=0, delayed_until_ms=0, clock_ms=0
    )
    assert set() < documented("The lock") <= set(info_json(free))


@pytest.mark.parametrize(
    "name", ["Holder", "Waiter", "Event", "History", "Report", "Status", "Member", "AccessToken", "Quota"]
)
def test_the_python_reference_has_every_field_of_an_object(name: str) -> None:
    kind = getattr(lockd_client, name)
    assert f"`{name}`" in TEXT
    section = DOCS.with_name("python-api.md").read_text().partition(f"### {name}\n")[2].partition("\n#")[0]
    assert names(kind) <= set(re.findall(r"^- \*\*(\w+)\*\* .*: ", section, re.MULTILINE))


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ("handover", handover_pb2.Handover),
        ("handover", handover_pb2.Report),
        ("event", event_pb2.Job),
    ],
)
def test_the_api_reference_has_every_field_of_a_message(service: str, message: Any) -> None:
    name = message.DESCRIPTOR.name
    assert f"(workflow-api.md#{service}{name.lower()})" in TEXT
    page = DOCS.with_name("workflow-api.md").read_text()
    section = page.partition(f"### {service}.{name}\n")[2].partition("\n#")[0]
    assert set(re.findall(r"^\| `(\w+)`", section, re.MULTILINE)) == set(message.DESCRIPTOR.fields_by_name)


def test_help_is_no_wider_than_a_terminal() -> None:
    for title, text in help_texts():
        assert max(map(len, text.splitlines())) <= WIDTH, title


def test_only_the_expected_commands_lack_the_output_option() -> None:
    without = [
        name for name, command in main.commands.items() if "output" not in {each.name for each in command.params}
    ]
    assert set(without) == {
        "run",
        "cron",
        "runs",
        "slots",
        "serve",
        "certs",
        "member",
        "token",
        "quota",
        "completion",
        "help",
        "handover",
        "event",
    }  # The stdout of `run` belongs to its command.
