"""Asks the command line for completions, as a shell does."""

from unittest.mock import patch

from lockd.cli.completion.shells import VARIABLE
from tests.cli.command import NOWHERE, run
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S


def answered(node: FakeNode | str, *words: str) -> list[str]:
    """Returns the candidates that zsh would get, without their descriptions."""
    env = {VARIABLE: "lockd-zsh_complete", "COMP_WORDS": "\n".join(("lockd", *words))}
    with patch("lockd.cli.completion.candidates.TIMEOUT_S", 0.1 if node == NOWHERE else TIMEOUT_S):
        return [line.partition("\t")[0] for line in run(node, env=env).stdout.splitlines() if line]
