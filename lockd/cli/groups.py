"""Provides the click group that `lockd` and its groups of subcommands use."""

import click

from lockd.cli.usage_errors import UnknownCommand


class OrderedGroup(click.Group):
    """A command group that lists its commands in the order of their definition, rather than alphabetically."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not ctx.resilient_parsing and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None:
            raise UnknownCommand(args[0], ctx)
        return super().resolve_command(ctx, args)
