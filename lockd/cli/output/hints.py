"""Commands that people can paste into their shell as they stand."""

from collections.abc import Sequence

import click

from lockd.cli.output.text import shell_word

ARGUMENTS = "lockd.cli.output.hints.arguments"
"""Where the root's context keeps what stands on the command line."""


WHY = "WHY"
"""Stands for the reason that only the person who types knows."""


def unlock_line(names: Sequence[str], token: int, access: str = "") -> str:
    """Frees the hold; one of its names is enough. access: the options that lead to the cluster, as they were given."""
    return command_line("unlock", names[0], f"--token {token}", access)


def break_line(name: str, token: int, access: str = "", reason: str = WHY) -> str:
    return command_line("break", name, f"--token {token} --reason {shell_word(reason)}", access)


def command_line(verb: str, name: str, options: str = "", access: str = "") -> str:
    """With a name that may look like an option."""
    rest = [each for each in (options, access) if each]
    words = [*rest, "--", shell_word(name)] if name.startswith("-") else [shell_word(name), *rest]
    return " ".join(["lockd", verb, *words])


def arguments_of(context: click.Context) -> list[str]:
    """What followed the command's own words."""
    typed: list[str] = context.meta.get(ARGUMENTS, [])
    return typed[len(context.command_path.split()) - 1 :]


def same_with(*options: str) -> str:
    """The command that runs, with more options."""
    typed: list[str] = click.get_current_context().meta.get(ARGUMENTS, [])
    end = typed.index("--") if "--" in typed else len(typed)
    return " ".join(map(shell_word, ["lockd", *typed[:end], *options, *typed[end:]]))
