"""Writes a manual page for each command of the installed lockd into the folder that is given as the argument."""

import sys
from importlib.metadata import version
from pathlib import Path

import click
from click_man.core import write_man_pages

from lockd.cli import main


def hide_unlisted_options(context: click.Context) -> None:
    """Marks the options that a command leaves out of its help as hidden, because click-man fails on them otherwise."""
    command = context.command
    for option in command.params:
        if isinstance(option, click.Option) and option.get_help_record(context) is None:
            option.hidden = True
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            hide_unlisted_options(click.Context(subcommand, context, name))


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    folder.mkdir(parents=True)
    hide_unlisted_options(click.Context(main, info_name="lockd"))
    write_man_pages("lockd", main, version=version("lockd"), target_dir=folder)
