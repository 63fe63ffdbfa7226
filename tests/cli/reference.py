"""The second half of docs/cli.md, made from the commands' own help. `python -m tests.cli.reference` writes it."""

import re
from collections.abc import Iterator
from copy import copy

import click

from lockd.cli import main
from lockd.cli.options import cluster_options
from tests.cli.command import ROOT

DOCS = ROOT / "docs" / "cli.md"
MARK = "<!-- What follows is written by `python -m tests.cli.reference`. -->\n"
WIDTH = 80
SHARED = "[CONNECTION OPTIONS]"


@cluster_options
def _takes_connection_options(**_: object) -> None:
    """Carries the options that all client commands share, so that they can be listed."""


CONNECTION = click.command(add_help_option=False)(_takes_connection_options)


def _contexts() -> Iterator[click.Context]:
    """Yields a context for `lockd` and for each of its subcommands, in the order of the help."""
    settings = {**main.context_settings, "terminal_width": WIDTH, "max_content_width": WIDTH}
    yield from _with_subcommands(click.Context(main, info_name="lockd", **settings))


def _with_subcommands(context: click.Context) -> Iterator[click.Context]:
    yield context
    if isinstance(context.command, click.Group):
        for name, command in context.command.commands.items():
            yield from _with_subcommands(click.Context(command, info_name=name, parent=context))


def _title(context: click.Context) -> str:
    return f"{_title(context.parent)} {context.info_name}" if context.parent else "lockd"


def help_texts() -> Iterator[tuple[str, str]]:
    """Yields each command's name and what its --help prints."""
    for context in _contexts():
        yield _title(context), context.get_help()


def _short_help(context: click.Context) -> str:
    """Returns a command's help with one line in place of the connection options.

    A command that words one of these options differently keeps it. One that lacks any of them keeps them all.
    """
    shared = [option.get_help_record(context) for option in CONNECTION.params]
    flags = {flag for option in context.command.params for flag in option.opts}
    if not all(option.opts[0] in flags for option in CONNECTION.params):
        return context.get_help()
    command = copy(context.command)
    command.params = [option for option in command.params if option.get_help_record(context) not in shared]
    shortened = click.Context(command, info_name=context.info_name, parent=context.parent)
    return re.sub(r"^Options:$", f"Options:\n  {SHARED}", shortened.get_help(), count=1, flags=re.MULTILINE)


def _connection_help() -> str:
    context = click.Context(CONNECTION, terminal_width=WIDTH, max_content_width=WIDTH)
    formatter = context.make_formatter()
    CONNECTION.format_options(context, formatter)
    return formatter.getvalue().rstrip()


def reference() -> str:
    sections = [("Connection options", _connection_help())]
    sections += [(_title(context), _short_help(context)) for context in _contexts()]
    return "\n".join(f"### {title}\n\n```\n{text}\n```\n" for title, text in sections)


def by_hand(text: str) -> str:
    """What stands before the mark."""
    return text.partition(MARK)[0]


if __name__ == "__main__":
    DOCS.write_text(f"{by_hand(DOCS.read_text())}{MARK}\n{reference()}")
