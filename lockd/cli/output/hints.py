"""Commands that people can paste into their shell as they stand."""

import re
import shutil
from collections.abc import Sequence

import click

from lockd.cli.output.text import shell_word

ARGUMENTS = "lockd.cli.output.hints.arguments"
"""Where the root's context keeps what stands on the command line."""


WHY = "WHY"
"""Stands for the reason that only the person who types knows."""


_BOUNDS = re.compile(
    r"(?P<field>ttl|wait|lock_delay)_ms is (?P<given>\d+); "
    r"(?:it takes (?:0 .* or )?(?:(?P<least>\d+) to|up to)|the bound is) (?P<most>\d+)"
)

_SHORT = {"--wait": "-w"}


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


def with_dashes(command: click.Command, ctx: click.Context, arguments: Sequence[str]) -> str:
    """What to type where `--` was left out between the names and the command. The command begins at the first word that
    is a program, but for the first name; where no word is one, after that name.
    """
    names: list[str] = []
    before: list[str] = []
    left = list(arguments[:-1] if arguments[-1:] == ["--"] else arguments)
    while left:
        parser = command.make_parser(ctx)
        parser.allow_interspersed_args = False
        try:
            options, _, _ = parser.parse_args(list(left))
        except click.UsageError:  # an option of the command
            break
        found = options.get("names")
        after = list(found) if isinstance(found, (list, tuple)) else []
        before += left[: len(left) - len(after)]
        left = after
        if not after:
            break
        if names and shutil.which(after[0]) is not None:
            return typed([*before, "--", *after])
        names.append(after[0])
        before.append(after[0])
        left = after[1:]
    if left and names:  # no word of it is a program here
        at = list(arguments).index(names[0]) + 1
        return typed([*arguments[:at], "--", *arguments[at:]])
    return f"{typed(before)} -- COMMAND" if names else "lockd run NAME -- COMMAND"


def within_bounds(
    arguments: Sequence[str], refusal: str, *, ttl_option: str = "--ttl", verb: str = "run"
) -> str | None:
    """What a node's refusal of a time means, in terms of the option that gave it. None: it is about something else."""
    found = _BOUNDS.search(refusal)
    if found is None:
        return None
    option = ttl_option if found["field"] == "ttl" else "--" + found["field"].replace("_", "-")
    given, least, most = (int(found[part] or 0) / 1000 for part in ("given", "least", "most"))
    bounds = f"{_number(least)} to {_number(most)}" if least else f"at most {_number(most)}"
    what, nearest = ("short", least) if given < least else ("long", most)
    return (
        f"{option} {_number(given)} is too {what}: these nodes take {bounds} seconds. "
        f"{instead(arguments, option, nearest, verb=verb)}"
    )


def instead(arguments: Sequence[str], option: str, value: float, *, verb: str = "run") -> str:
    """The command with another value for this option."""
    return f"Type:\n  {typed(_replaced(arguments, option, _number(value)), verb=verb)}"


def typed(arguments: Sequence[str], *, verb: str = "run") -> str:
    return " ".join([f"lockd {verb}", *map(shell_word, arguments)])


def _number(seconds: float) -> str:
    return f"{seconds:.15g}"


def _replaced(arguments: Sequence[str], option: str, value: str) -> list[str]:
    """The option's value; it is added where it was not given."""
    end = arguments.index("--") if "--" in arguments else len(arguments)
    short = _SHORT.get(option, option)
    for place in reversed(range(end)):
        word = arguments[place]
        if word in (option, short):
            return [*arguments[: place + 1], value, *arguments[place + 2 :]]
        if word.startswith(f"{option}=") or (word.startswith(short) and short != option):
            return [*arguments[:place], f"{option}={value}", *arguments[place + 1 :]]
    return [option, value, *arguments]
