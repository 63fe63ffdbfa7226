"""Builds the hints in messages: notes on common mistakes, and commands that users can paste into their shell."""

import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from lockd.cli.output.terminal import is_terminal, print_stderr
from lockd.cli.output.text import shell_word
from lockd.escape import escaped
from lockd.wording import shell_command

if TYPE_CHECKING:
    from lockd_client import LockdError

ARGUMENTS = "lockd.cli.output.hints.arguments"
"""The key in click's `Context.meta` under which the root command stores all arguments after `lockd`."""

LAST_MAX = 100_000
"""The largest number of entries that -n can ask for."""

SHORTENED = "Long values are shortened to fit. Append `| cat` to see them in full."

WHY = "WHY"
"""The placeholder for --reason in a suggested `lockd break`. On a terminal, `break` then prompts for the reason."""

_REPEATED = {
    "address": "--service",
    "cluster": "--cluster",
    "cacert": "--cacert",
    "cert": "--cert",
    "key": "--key",
    "token_file": "--token-file",
}
"""The connection options with a single value, by parameter name. Suggested commands repeat them."""

_SHORT = {"--wait": "-w"}

_SCRIPT = re.compile(r"(?P<option>--command=?|-[a-z]*?c)(?P<string>.*)", re.DOTALL)
"""Matches the -c of `lockd run`, and its string if that is in the same word."""


def unlock_line(name: str, token: int) -> str:
    """Returns the command that releases a hold. If the hold has several locks, any of their names will do."""
    return command_line("unlock", name, f"--token {token}")


def break_line(name: str, token: int, reason: str = WHY) -> str:
    return command_line("break", name, f"--token {token} --reason {shell_word(reason)}")


def thaw_line(prefix: str, options: str = "") -> str:
    return command_line("thaw", prefix, options)


def command_line(command: str, name: str = "", options: str = "") -> str:
    """Returns a command to suggest, with the connection options that the running command was given.

    `name` is quoted, and moved behind `--` if it looks like an option. `command` and `options` are used as they are.
    """
    return shell_command(command, name, options, _connection_options())


def see(command: str) -> str:
    """Returns the end of a message that refers to another command, such as "see `lockd status`"."""
    return f"see `{command_line(command)}`"


def note_wildcard(text: str, command: str = "", options: str = "") -> None:
    """Explains on stderr that `*` is not a wildcard, if a name or prefix contains one.

    If `command` is given, the note suggests that command for the prefix that precedes the `*`.
    """
    prefix, star, _ = text.partition("*")
    if star:
        note = f"lockd: note: the * in '{escaped(text)}' is not a wildcard. "
        note += (
            f"The prefix '{escaped(prefix)}' matches all names that begin with it"
            if prefix
            else "Leave it out to match all names"
        )
        print_stderr(f"{note}:\n  {command_line(command, prefix, options)}" if command else f"{note}.")


def note_more(shown: int, items: str, option: str = "-n") -> None:
    """Says on stderr that a list of `items` was cut short, and which option shows more of them."""
    remedy = f"pass {option} {min(10 * shown, LAST_MAX)}" if shown < LAST_MAX else "narrow the search"
    print_stderr(f"There are more {items} than the {shown} shown. To see more, {remedy}.")


def is_given(parameter: str) -> bool:
    """Returns whether the running command got this parameter from the command line, rather than by default."""
    return click.get_current_context().get_parameter_source(parameter) is not ParameterSource.DEFAULT


def timeout_looks_like_wait() -> bool:
    """Returns whether `lock` or `run` got --timeout, but no option that says how long to wait for the lock."""
    return is_given("timeout") and not any(map(is_given, ("wait", "no_wait")))


def timeout_note(timeout: float) -> str:
    return (
        f"--timeout only limits the wait for a node to respond. To limit the wait for the lock, use --wait {timeout:g}."
    )


def _connection_options() -> Iterator[str]:
    context = click.get_current_context(silent=True)
    given = context.params if context else {}
    yield from (f"--endpoint {shell_word(endpoint)}" for endpoint in given.get("endpoints", ()))
    yield from (f"{option} {shell_word(str(given[name]))}" for name, option in _REPEATED.items() if given.get(name))
    if given.get("insecure"):
        yield "--insecure"


def arguments_of(context: click.Context) -> list[str]:
    """Returns the arguments that follow the name of the running command."""
    typed: list[str] = context.meta.get(ARGUMENTS, [])
    return typed[len(context.command_path.split()) - 1 :]


def with_options(*options: str) -> str:
    """Returns the running command line with more options added."""
    typed: list[str] = click.get_current_context().meta.get(ARGUMENTS, [])
    end = typed.index("--") if "--" in typed else len(typed)
    return " ".join(map(shell_word, ["lockd", *typed[:end], *options, *typed[end:]]))


def insert_dashes(command: click.Command, ctx: click.Context, arguments: Sequence[str]) -> str:
    """Returns the `lockd run` command that the user meant if they left out `--`.

    It assumes that the command to run starts at the first word, after the first lock name, that is a program on the
    PATH. If there is none, it puts `--` right after the first name.
    """
    names: list[str] = []
    before: list[str] = []
    left = list(arguments[:-1] if arguments[-1:] == ["--"] else arguments)
    while left:
        parser = command.make_parser(ctx)
        parser.allow_interspersed_args = False
        try:
            options, _, _ = parser.parse_args(list(left))
        except click.UsageError:  # The option belongs to the command to run.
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
    if left and names:  # None of the words is a program on this host.
        at = list(arguments).index(names[0]) + 1
        return typed([*arguments[:at], "--", *arguments[at:]])
    return f"{typed(before)} -- COMMAND" if names else "lockd run NAME -- COMMAND"


def explain_range(
    arguments: Sequence[str], refusal: LockdError, *, ttl_option: str = "--ttl", command_name: str = "run"
) -> str | None:
    """Rewords a node's rejection of a duration in terms of its option, and suggests the nearest valid value.

    It returns None if the rejection is about something else.
    """
    from lockd_client._rpc.retry import detail_of

    found = detail_of(refusal)
    option = {"ttl_ms": ttl_option, "wait_ms": "--wait", "lock_delay_ms": "--lock-delay"}.get(found.field)
    if option is None or not (found.given or found.most):
        return None
    given, least, most = found.given / 1000, found.least / 1000, found.most / 1000
    limits = f"{_number(least)} to {_number(most)}" if least else f"at most {_number(most)}"
    what, nearest = ("short", least) if given < least else ("long", most)
    typed_value = _locate(arguments, option)[2] or _number(given)
    return (
        f"{option} {typed_value} is too {what}: the cluster allows {limits} seconds. "
        f"{suggest_value(arguments, option, nearest, command_name=command_name)}"
    )


def suggest_value(arguments: Sequence[str], option: str, value: float, *, command_name: str = "run") -> str:
    """Returns text that suggests the same command with another value for one option."""
    return f"Try:\n  {typed(_replaced(arguments, option, _number(value)), command_name=command_name)}"


def typed(arguments: Sequence[str], *, command_name: str = "run") -> str:
    """Joins a command's name and its arguments into a quoted command line."""
    return f"lockd {command_name} {repeated(arguments)}".rstrip()


def repeated(arguments: Sequence[str]) -> str:
    """Quotes the user's arguments for a suggestion on stderr.

    Only a terminal gets the arguments of the command to run, because lockd cannot recognise every password in them.
    """
    words = list(arguments)
    if not is_terminal(sys.stderr):
        end = words.index("--") if "--" in words else len(words)
        words[end + 2 :] = ["ARGUMENTS"] if words[end + 2 :] else []
        for index, word in enumerate(arguments[:end]):
            if (script := _SCRIPT.fullmatch(word)) and script["string"]:
                words[index] = script["option"] + "STRING"
            elif script and index + 1 < end:
                words[index + 1] = "STRING"
    return " ".join(map(shell_word, words))


def _number(seconds: float) -> str:
    return f"{seconds:.15g}"


def _replaced(arguments: Sequence[str], option: str, value: str) -> list[str]:
    """Returns the arguments with a new value for an option. The option is added if it is missing."""
    start, end, _ = _locate(arguments, option)
    words = [f"{option}={value}"] if end - start == 1 else [arguments[start] if end else option, value]
    return [*arguments[:start], *words, *arguments[end:]]


def _locate(arguments: Sequence[str], option: str) -> tuple[int, int, str]:
    """Returns the start, end and value of an option's last use in the arguments, or (0, 0, "") if it has none."""
    short = _SHORT.get(option, option)
    for index in reversed(range(arguments.index("--") if "--" in arguments else len(arguments))):
        word = arguments[index]
        if word in (option, short) and index + 1 < len(arguments):
            return index, index + 2, arguments[index + 1]
        for prefix in {f"{option}=", _SHORT.get(option, f"{option}=")}:
            if word.startswith(prefix):
                return index, index + 1, word.removeprefix(prefix)
    return 0, 0, ""
