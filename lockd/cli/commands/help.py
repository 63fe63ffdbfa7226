"""Implements `lockd help`, which prints the help of a command."""

import click

from lockd.cli.usage_errors import UnknownCommand


def _complete_commands(context: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    group = context.find_root().command
    assert isinstance(group, click.Group)
    return [name for name in group.list_commands(context) if name.startswith(incomplete)]


@click.command("help", short_help="Show the help of a command.")
@click.argument("names", metavar="[COMMAND]...", nargs=-1, shell_complete=_complete_commands)
@click.pass_context
def help_command(context: click.Context, names: tuple[str, ...]) -> None:
    """Show the help of COMMAND, like `lockd COMMAND --help`. Without COMMAND, list all commands and the connection
    options.

    \b
    Examples:
      lockd help lock
      lockd help token create
    """
    shown = context.find_root()
    for name in names:
        group = shown.command
        found = group.get_command(shown, name) if isinstance(group, click.Group) else None
        if found is None:
            raise UnknownCommand(name, shown)
        shown = click.Context(found, shown, name)
    click.echo(shown.get_help())
