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
