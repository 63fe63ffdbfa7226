"""Generates the second half of docs/cli.md from the commands' help. Run it with `python -m tests.cli.reference`."""

from collections.abc import Iterator

import click

from lockd.cli import main
from tests.cli.command import ROOT

DOCS = ROOT / "docs" / "cli.md"
MARK = "<!-- What follows is written by `python -m tests.cli.reference`. -->\n"
WIDTH = 80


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


def reference() -> str:
    return "\n".join(f"### {title}\n\n```\n{text}\n```\n" for title, text in help_texts())


def by_hand(text: str) -> str:
    """Returns the part of the page that precedes the generated reference."""
    return text.partition(MARK)[0]


if __name__ == "__main__":
    DOCS.write_text(f"{by_hand(DOCS.read_text())}{MARK}\n{reference()}")
