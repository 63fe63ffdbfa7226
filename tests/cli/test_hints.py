"""Hints for common mistakes. A suggested command keeps the connection options, so that it can be pasted as it is."""

import shlex

import pytest

from tests.cli.command import run
from tests.client.fake_node import FakeNode


@pytest.mark.parametrize(
    ("arguments", "suggested"),
    [
        (("unlock", "a"), "lockd break a --token 1 --reason WHY"),
        (("break", "a"), "lockd break a --token 1 --reason WHY"),
        (("explain", "a"), "lockd unlock a --token 1"),
    ],
)
def test_suggestions_keep_the_connection_options(node: FakeNode, arguments: tuple[str, ...], suggested: str) -> None:
    run(node, "lock", "a", "--owner", "ann")
    options = ("--endpoint", node.endpoint, "--insecure")
    assert f"{suggested} {shlex.join(options)}\n" in run(node, *arguments, *options).output


@pytest.mark.parametrize("command", ["list", "info", "explain", "wait", "unlock", "break"])
def test_a_star_is_explained(node: FakeNode, command: str) -> None:
    run(node, "lock", "ci/build")
    note = (
        "the * in 'ci/*' is not a wildcard. The prefix 'ci/' matches all names that begin with it:\n  lockd list ci/\n"
    )
    assert note in run(node, command, "ci/*").stderr


def test_a_star_that_is_part_of_a_name_needs_no_note(node: FakeNode) -> None:
    run(node, "lock", "ci/*")
    assert run(node, "list", "ci/*").stderr == ""


def test_unlock_without_a_token_is_a_usage_error_even_if_the_lock_is_free(node: FakeNode) -> None:
    result = run(node, "unlock", "nope")
    assert (result.exit_code, result.stderr.startswith("lockd: unlock requires --token")) == (64, True)
    assert run(node, "unlock", "nope", "--token", "1").exit_code == 1
