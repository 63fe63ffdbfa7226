"""Generates docs/reference/cli-reference.md from the commands' help."""

from collections.abc import Iterator
from pathlib import Path

import click

from lockd.cli import main
from lockd.cli.commands.run import SHORT_HELP
from scripts.manual import after_introduction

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


def _section(title: str, text: str) -> str:
    summary = ""
    if title == "lockd run":
        summary = f"`-h` shows the common options:\n\n```\n{SHORT_HELP}\n```\n\n`--help` shows all of them:\n\n"
    return f"## {title}\n\n{summary}```\n{text}\n```\n"


def pages() -> Iterator[tuple[Path, str]]:
    sections = (_section(title, text) for title, text in help_texts())
    yield after_introduction("cli-reference.md", "\n".join(sections))
