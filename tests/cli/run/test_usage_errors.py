"""Tests that `lockd run` answers a mistaken command line with the complete, corrected command."""

import shlex

import pytest

from tests.cli.command import run
from tests.cli.shell import Shell

pytestmark = pytest.mark.usefixtures("stderr_is_a_terminal")


def typed(stderr: str) -> str:
    """Returns the command that the error message suggests."""
    said, _, command = stderr.rpartition("Try:\n  ")
    assert said, stderr
    return command.splitlines()[0]


@pytest.mark.parametrize(
    ("arguments", "meant"),
    [
        ("x ls -la", "lockd run x -- ls -la"),
        ("x ls", "lockd run x -- ls"),
        ("x sh -n it", "lockd run x -- sh -n it"),  # -n is --no-wait too
        ("-n x y --ttl 5 ls -la", "lockd run -n x y --ttl 5 -- ls -la"),
        ("ls ls", "lockd run ls -- ls"),
        ("x ./no-such-program --all", "lockd run x -- ./no-such-program --all"),
        ("x --no-such-option", "lockd run x -- --no-such-option"),
        ("x y", "lockd run x y -- COMMAND"),
        ("x --", "lockd run x -- COMMAND"),
        ("-n", "lockd run NAME -- COMMAND"),
        ("", "lockd run NAME -- COMMAND"),
    ],
)
def test_lockd_run_without_a_double_dash_suggests_the_corrected_command_line(arguments: str, meant: str) -> None:
    result = run(None, "run", *arguments.split())
    assert (result.exit_code, result.stdout) == (64, "")
    assert typed(result.stderr) == meant


def test_suggested_command_is_shell_quoted() -> None:
    assert typed(run(None, "run", "a b", "sh", "-c", "echo $HOME").stderr) == "lockd run 'a b' -- sh -c 'echo $HOME'"


def test_run_suggests_a_corrected_command_line_if_the_double_dash_comes_after_the_program_name() -> None:
    result = run(None, "run", "x", "ls", "-n", "--", "no-such-file")
    assert result.exit_code == 127
    assert "no-such-file: not found" in result.stderr
    assert typed(result.stderr) == "lockd run x -- ls -n -- no-such-file"


@pytest.mark.parametrize(
    ("given", "text", "meant"),
    [
        ("--ttl 1", "--ttl 1 is too short: the cluster allows 2 to 86400 seconds", "--ttl 2"),
        ("--ttl=0.5", "--ttl 0.5 is too short: the cluster allows 2 to 86400 seconds", "--ttl=2"),
        ("--ttl 1e6", "--ttl 1e6 is too long: the cluster allows 2 to 86400 seconds", "--ttl 86400"),
        ("--lock-delay 90", "--lock-delay 90 is too long: the cluster allows at most 60 seconds", "--lock-delay 60"),
        ("-w 1e9", "--wait 1e9 is too long: the cluster allows at most 86400 seconds", "-w 86400"),
        ("-w1e9", "--wait 1e9 is too long", "--wait=86400"),
        ("--ttl 2d", "--ttl 2d is too long", "--ttl 86400"),
        ("--ttl 0", "--ttl must be more than 0", "--ttl 30"),
        ("--ttl 10 --grace 6", "--grace is 6s, but it must be at most half of the TTL of 10s", "--ttl 10 --grace 5"),
    ],
)
@pytest.mark.slow
def test_lockd_run_suggests_a_corrected_command_line_for_an_out_of_range_duration(
    sh: Shell, given: str, text: str, meant: str
) -> None:
    # The command forks before it connects, which is only safe in a process without the node's threads.
    code, stdout, stderr = sh.run(f"lockd run {given} x -- echo 'a b'")
    assert (code, stdout) == (65, "")
    assert text in stderr
    assert typed(stderr) == f"lockd run {meant} x -- echo ARGUMENTS"


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (
            "run a --cron @daily --attempts=1 -q --force -- dump -f",
            "It still takes the lock:\n  lockd run a -q -- dump -f\n",
        ),
        ("run a -f -- dump", "use `lockd break`"),
        ("run list", "Did you mean this?\n  lockd runs list\n"),
        ("run jobs cron/", "Did you mean this?\n  lockd runs jobs cron/\n"),
        ("jobs cron/", "Did you mean this?\n  lockd runs jobs cron/\n"),
        ("run a --every '0 4 * * *' -- true", "Use --cron '0 4 * * *'"),
        ("run a --every @daily -- true", "Use --cron @daily"),
        ("run a --cron 6h -- true", "Use --every 6h"),
        ("run a --cron 0 4 x y x y x y -- true", "put the cron expression in quotes, as in --cron '0 4 * * *'"),
        ("run a --cron '*/5' '*' '*' '*' '*' -- true", "put the cron expression in quotes"),
    ],
)
def test_mistake_about_a_scheduled_job_gets_a_message_that_names_the_fix(arguments: str, said: str) -> None:
    result = run(None, *shlex.split(arguments))
    assert result.exit_code == 64
    assert said in result.stderr
