"""Provides the click classes that arrange the commands and options of `lockd` in its help."""

from collections import UserDict
from collections.abc import Mapping, Sequence
from typing import Any

import click

from lockd.cli import exits
from lockd.cli.imports import import_quickly
from lockd.cli.output.terminal import write_stderr
from lockd.cli.usage_errors import UnknownCommand


class OrderedGroup(click.Group):
    """A command group that lists its commands in the order of their definition, rather than alphabetically."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Treats a missing command as a usage error."""
        if not args and self.no_args_is_help and not ctx.resilient_parsing:
            write_stderr(lambda: click.echo(ctx.get_help(), err=True))
            ctx.exit(exits.USAGE)
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not ctx.resilient_parsing and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None:
            raise UnknownCommand(args[0], ctx)
        return super().resolve_command(ctx, args)


class SectionedCommand(click.Command):
    """A command whose help lists its options under several headings.

    `sections` maps each heading to the long names of its options. Any other options come last.
    """

    def __init__(self, *args: Any, sections: Mapping[str, Sequence[str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._sections = sections

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = [each for each in self.get_params(ctx) if isinstance(each, click.Option)]
        rows = {each.opts[-1]: row for each in options if (row := each.get_help_record(ctx))}
        for heading, names in self._sections.items():
            with formatter.section(heading):
                formatter.write_dl([rows.pop(name) for name in names])
        with formatter.section("Other options"):
            formatter.write_dl(list(rows.values()))


class LazyCommands(UserDict[str, Any]):
    """The commands of a group by name. A command's module is imported only when the command is looked up.

    It is created from a mapping of each name to the module in `lockd.cli` that defines `NAME_command`.
    """

    def __getitem__(self, name: str) -> Any:
        return getattr(import_quickly(f"lockd.cli.{self.data[name]}"), f"{name}_command")
