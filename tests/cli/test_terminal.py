"""Tests the hints, prompts and layout that commands show only on a terminal."""

import os
import re
import sys
from collections.abc import Iterator

import pytest

from lockd_client import LockdClient
from tests.cli.command import CLI_MODULES, FOLDERS, run
from tests.cli.stacks import MAIN
from tests.cli.terminal import Terminal
from tests.support.cluster import running

pytestmark = pytest.mark.slow

WIDTH = 80
LONG = "ci/a-name/that-is-longer/than-people-like/in-a-table/of-80-columns/main"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(tmp_path_factory.mktemp("terminal"), size=1) as cluster:
        yield cluster.nodes[1].endpoint


def typed(endpoint: str, *arguments: str) -> Terminal:
    env = {**os.environ, "PYTHONPATH": FOLDERS, "LOCKD_ENDPOINTS": endpoint, "COLUMNS": str(WIDTH)}
    return Terminal([sys.executable, "-c", MAIN, *arguments], env, CLI_MODULES)


def read(endpoint: str, *arguments: str) -> tuple[int, str]:
    with typed(endpoint, *arguments) as terminal:
        return terminal.ends_with(), terminal.text.replace("\r\n", "\n")


def test_lock_prints_the_unlock_command(endpoint: str) -> None:
    code, text = read(endpoint, "lock", "report", "--ttl", "60")
    held = r"(\d+)\nYou hold report for 1m00s, until \d\d:\d\d UTC. To release it:\n"
    found = re.fullmatch(held + r"(lockd unlock report --token \1)\n", text)
    assert code == 0, text
    assert found is not None, text
    code, again = read(endpoint, "lock", "report")
    assert code == 1
    assert again.endswith(f"To release it:\n{found[2]}\n" if found else "")
    assert read(endpoint, *text.splitlines()[-1].split()[1:]) == (0, "")


def test_waiting_lock_shows_the_holder_and_queue_position(endpoint: str) -> None:
    with LockdClient(endpoints=[endpoint]) as client:
        first = client.try_lock("crane", ttl=60, owner="ann", reason="beams")
        with typed(endpoint, "lock", "crane", "--wait", "60") as bob:
            bob.sees("waiting for crane, which is held by ann for ")
            bob.sees("(beams); you are next")
            with typed(endpoint, "lock", "crane", "--wait", "60") as eve:
                eve.sees("1 ahead of you")
                client.unlock(first.token)
                bob.sees("You hold crane until you unlock it")
                assert bob.ends_with() == 0
                eve.sees("you are next")
                client.unlock(client.holders("crane")[0].token)
                assert eve.ends_with() == 0
        client.unlock(client.holders("crane")[0].token)


def test_wait_command_shows_who_holds_the_lock_on_a_terminal(endpoint: str) -> None:
    token = run(endpoint, "lock", "kiln", "--owner", "ann").stdout.strip()
    with typed(endpoint, "wait", "kiln") as terminal:
        terminal.sees("waiting for kiln, which is held by ann for ")
        run(endpoint, "unlock", "kiln", "--token", token)
        assert terminal.ends_with() == 0


def test_refused_lock_suggests_the_wait_option(endpoint: str) -> None:
    token = run(endpoint, "lock", "press", "--owner", "ann").stdout.strip()
    _, text = read(endpoint, "lock", "press", "--reason", "my turn", "--ttl", "60")
    assert text.splitlines()[-1] == "lockd lock press --reason 'my turn' --ttl 60 --wait forever"
    run(endpoint, "unlock", "press", "--token", token)


def test_tables_fit_a_terminal_and_are_whole_in_a_pipe(endpoint: str) -> None:
    reason = "a reason that somebody has written for all who will read it"
    token = run(endpoint, "lock", LONG, "--owner", "somebody@a-host-with-a-long-name:12345", "--reason", reason).stdout
    for verb in ("list", "status"):
        _, text = read(endpoint, verb)
        assert max(map(len, text.splitlines())) <= WIDTH, text
    assert f"  REASON     {reason}" in read(endpoint, "info", LONG)[1].splitlines()
    assert LONG in run(endpoint, "list").stdout
    assert reason in run(endpoint, "list").stdout
    run(endpoint, "unlock", LONG, "--token", token.strip())


def test_cli_wraps_long_output_to_the_terminal_width_without_splitting_words(endpoint: str) -> None:
    token = run(endpoint, "lock", "vault", "--reason", "the nightly backup " * 8).stdout.strip()
    for command in ("explain", "lock"):
        _, text = read(endpoint, command, "vault")
        assert max(map(len, text.splitlines())) <= WIDTH, text
        assert text.split().count("backup") == 8, text
    run(endpoint, "unlock", "vault", "--token", token)


def test_break_prompts_for_a_reason(endpoint: str) -> None:
    token = run(endpoint, "lock", "saw", "--owner", "ann").stdout.strip()
    with typed(endpoint, "break", "saw", "--token", token, "--reason", "WHY") as terminal:
        terminal.sees("Reason for breaking it")
        terminal.type("ann has gone\n")
        terminal.sees("Break the lock of ann?")
        terminal.type("y\n")
        assert terminal.ends_with() == 0
    assert run(endpoint, "list", "saw").stdout == ""


def test_watch_shows_the_age_of_a_past_event_because_its_date_is_unknown(endpoint: str) -> None:
    run(endpoint, "lock", "anvil", "--ttl", "2")
    with typed(endpoint, "watch", "anvil", "--from", "1") as terminal:
        terminal.sees("s ago  granted")


def test_watch_shows_the_time_of_each_event_on_a_terminal(endpoint: str) -> None:
    with typed(endpoint, "watch", "drill") as terminal:
        terminal.sees("Watching locks that begin with drill. Times are UTC. Press Ctrl-C to stop.")
        token = run(endpoint, "lock", "drill", "--owner", "ann").stdout.strip()
        terminal.sees("granted")
        assert re.search(r"^\d+  \d\d:\d\d:\d\d  granted", terminal.text, re.MULTILINE)
        run(endpoint, "unlock", "drill", "--token", token)
