"""Every option that takes a duration accepts units as well as plain seconds."""

from collections.abc import Iterator

import click
import pytest

from lockd.cli import main
from lockd.cli.params import DURATION
from lockd.durations import parse_units
from lockd_client.proto import lockd_pb2
from tests.cli.command import run
from tests.client.fake_node import FakeNode

DURATION_OPTIONS = {"--timeout", "--wait", "--ttl", "--grace", "--lock-delay", "--at-least"}


def options(command: click.Command) -> Iterator[click.Parameter]:
    yield from command.params
    for subcommand in getattr(command, "commands", {}).values():
        yield from options(subcommand)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("1.5", 1.5),
        ("90s", 90),
        ("500ms", 0.5),
        ("5m", 300),
        ("5 min", 300),
        ("1.5h", 5400),
        ("1h30m", 5400),
        ("2d 1s", 172801),
    ],
)
def test_duration_option_is_parsed_into_seconds(text: str, seconds: float) -> None:
    assert DURATION.convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "m", "5x", "5mm", "5m3", "-5m", "1..5h", "five minutes"])
def test_malformed_duration_is_not_parsed(text: str) -> None:
    assert parse_units(text) is None


def test_every_duration_option_accepts_units() -> None:
    found = [option for option in options(main) if DURATION_OPTIONS & set(option.opts)]
    assert len(found) > 40
    assert {option.type.convert("2m", option, None) for option in found} == {120.0}
    assert not [option for option in options(main) if isinstance(option.type, click.types.FloatParamType)]


def test_duration_options_are_sent_to_the_node_in_milliseconds(node: FakeNode) -> None:
    assert run(node, "lock", "a", "--ttl", "5m", "--lock-delay", "1500ms", "--timeout", "1m").exit_code == 0
    (request,) = node.calls(lockd_pb2.LockRequest)
    assert (request.ttl_ms, request.lock_delay_ms) == (300_000, 1500)


@pytest.mark.parametrize(
    ("option", "value", "code"),
    [
        ("--ttl", "-1", 65),
        ("--ttl", "nan", 65),
        ("--ttl", "99999d", 65),
        ("--timeout", "2d", 64),
        ("--timeout", "nan", 64),
    ],
)
def test_a_duration_out_of_range_is_quoted_as_it_was_typed(node: FakeNode, option: str, value: str, code: int) -> None:
    result = run(node, "lock", "a", option, value)
    assert result.exit_code == code, result.stderr
    assert option in result.stderr
    assert f" {value}" in result.stderr


def test_lockd_run_reports_an_invalid_wait_duration_even_if_its_command_uses_the_same_flag() -> None:
    result = run(None, "run", "-w", "abc", "job", "--", "wc", "-w")
    assert result.exit_code == 64
    assert result.stderr.startswith("lockd: --wait: 'abc' is not a duration")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "value", "explanation"),
    [
        ("--ttl", "1", "too short: the cluster allows 2 to 86400 seconds"),
        ("--ttl", "2d", "too long: the cluster allows 2 to 86400 seconds"),
        ("--wait", "2d", "too long: the cluster allows at most 86400 seconds"),
        ("--lock-delay", "2d", "too long: the cluster allows at most 60 seconds"),
    ],
)
def test_duration_out_of_range_is_explained_with_the_clusters_limits(lockd_server, option, value, explanation):
    assert f"{option} {value} is {explanation}" in run(lockd_server.endpoint, "lock", "a", option, value).stderr
