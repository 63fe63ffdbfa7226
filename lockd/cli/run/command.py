"""Finds the command to run in the arguments of `lockd run`: either after `--`, or as the string of -c."""

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress

import click

from lockd.cli.groups import SectionedCommand
from lockd.cli.output import hints
from lockd.escape import escaped
from lockd.run.execution import Command
from lockd.supervision.scripts import main_program, refuses_commands

_AFTER_DASHES = "lockd.cli.run.command"
"""The key in click's `Context.meta` under which the arguments after `--` are stored."""

script_option = click.option(
    "-c",
    "--command",
    "script",
    metavar="STRING",
    help="Instead of COMMAND, run this string with $SHELL, or with /bin/sh if that is unset or is a program such as "
    "nologin. Its redirections, pipes and && then happen under the lock.",
)


class WithCommand(SectionedCommand):
    """A click command that sets aside everything after the first `--`, so that click does not parse it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            at = args.index("--")
            ctx.meta[_AFTER_DASHES] = args[at + 1 :]
            return super().parse_args(ctx, args[:at])
        try:
            return super().parse_args(ctx, list(args))
        except click.UsageError as error:  # The unknown option often belongs to the command to run.
            if {"-c", "--command"}.intersection(args) and not _has_program(_names_before_script(ctx, args)):
                raise
            raise click.UsageError(f"{error.format_message().rstrip('.')}. {_missing_dashes(ctx)}", ctx) from None


def find_command(ctx: click.Context, names: tuple[str, ...], script: str | None) -> Command:
    """Returns the command to run. It raises a usage error if there is none, or if the arguments are ambiguous."""
    arguments: list[str] = ctx.meta.get(_AFTER_DASHES, [])
    if script is None:
        if not arguments:
            raise click.UsageError(_missing_dashes(ctx))
        return Command(arguments, os.path.basename(arguments[0]))
    before = _names_before_script(ctx, own_arguments(ctx))
    if _has_program(before):  # As in `lockd run db psql -c QUERY`.
        raise click.UsageError(f"{_missing_dashes(ctx)}\nIf they are all lock names, put -c STRING before them.")
    if arguments:
        raise click.UsageError("-c and a command after `--` cannot be combined")
    if before and len(before) < len(names):
        raise click.UsageError(f"-c takes one argument, but {escaped(names[len(before)])} follows it. Put it in quotes")
    if not script.strip():
        raise click.UsageError("-c requires a command, but its string is empty")
    shell = os.environ.get("SHELL", "")
    if not shell or refuses_commands(shell):
        shell = "/bin/sh"
    return Command([shell, "-c", script], main_program(script) or os.path.basename(shell))


def own_arguments(ctx: click.Context) -> list[str]:
    """Returns the arguments of `lockd run` that come before any `--`."""
    arguments = hints.arguments_of(ctx)
    return arguments[: arguments.index("--")] if "--" in arguments else arguments


def why_not_executable(ctx: click.Context, names: tuple[str, ...], command: Command) -> str:
    """Returns the error message if the command's program is missing or not executable, or else an empty string."""
    if shutil.which(command.arguments[0]) is not None:
        return ""
    text = f"{escaped(command.arguments[0])}: not found or not executable"
    if hints.is_given("script"):
        text += ". -c uses the shell that $SHELL names"
    elif _has_program(names):  # The command's own `--` was mistaken for ours.
        corrected = hints.insert_dashes(ctx.command, ctx, hints.arguments_of(ctx))
        text += f". If that `--` belongs to the command, put another before the command. Try:\n  {corrected}"
    return text


def _has_program(names: Sequence[str]) -> bool:
    """Returns whether a lock name after the first is also a program, which suggests that `--` is missing."""
    return any(shutil.which(name) for name in names[1:])


def _names_before_script(ctx: click.Context, arguments: list[str]) -> Sequence[str]:
    """Returns the lock names that come before -c."""
    names: Sequence[str] = ()
    for end in range(1, len(arguments)):
        with suppress(click.UsageError):  # The last option lacks its value, or belongs to another program.
            options, _, _ = ctx.command.make_parser(ctx).parse_args(arguments[:end])
            if "script" in options:
                break
            found = options.get("names")
            names = found if isinstance(found, (list, tuple)) else ()
    return names


def _missing_dashes(ctx: click.Context) -> str:
    """Returns the message for a command line that lacks `--`, with the corrected command."""
    arguments = hints.arguments_of(ctx)
    if arguments[:1] in (["list"], ["jobs"], ["forget"]):
        meant = hints.typed(arguments, command_name="runs")
        return f"run requires `--` and a command after the lock names. Did you mean this?\n  {meant}"
    corrected = hints.insert_dashes(ctx.command, ctx, arguments)
    return f"Put `--` between the lock names and the command. Try:\n  {corrected}"
