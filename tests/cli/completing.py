"""Asks the command line for completions, as a shell does."""

from lockd.cli.completion.shells import VARIABLE
from tests.cli.command import run
from tests.client.fake_node import FakeNode


def answered(node: FakeNode | str, *words: str) -> list[str]:
    """Returns the candidates that zsh would get, without their descriptions."""
    env = {VARIABLE: "lockd-zsh_complete", "COMP_WORDS": "\n".join(("lockd", *words))}
    return [line.partition("\t")[0] for line in run(node, env=env).stdout.splitlines() if line]
