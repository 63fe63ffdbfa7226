"""Parses the `# lockd: NAME [OPTION]...` comment above a job, and suggests a name for a job that has none."""

import math
import os
import re
import shlex
from typing import NamedTuple

import click

from lockd.cli.commands.run import run_command
from lockd.escape import escaped
from lockd_client import InvalidArgument
from lockd_client._config.files import paste_hint
from lockd_client._schedules.cron import checked_cron
from lockd_client._schedules.run_spec import RunSpec

NAME_BYTES_MAX = 512

_ALLOWED = frozenset(
    {"attempts", "time_limit", "ttl", "grace", "wait", "no_wait", "keep", "overdue_after", "timezone", "lock_delay"}
    | {"reason", "owner", "close", "trust_exit_code", "when_asked", "forward_to", "quiet"}
)
"""The parameters of `lockd run` that a comment can set."""
_WRAPPERS = re.compile(r"(ba|da|z)?sh|python[0-9.]*|php[0-9.]*|perl|ruby|node|env|exec|nice|ionice|nohup|sudo|timeout")


class BadComment(ValueError):
    """A job's comment is invalid."""


class Comment(NamedTuple):
    """A job's name and its options for `lockd run`. `timezone` is the value of the option of that name."""

    name: str
    options: tuple[str, ...] = ()
    timezone: str | None = None


def parse_comment(text: str, expression: str) -> Comment:
    """Parses the text after `# lockd:` for a job with this cron expression, or raises BadComment."""
    try:
        name, *options = shlex.split(text) or [""]
    except ValueError:
        raise BadComment("a quote is not closed") from None
    if not name or name.startswith("-"):
        raise BadComment("the comment must begin with the job's name, as in `# lockd: cron/backup --time-limit 2h`")
    if not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
        raise BadComment(f"the name must be 1 to {NAME_BYTES_MAX} bytes of printable characters{paste_hint(name)}")
    try:
        timezone = _check_options(options, expression)
    except click.NoSuchOption as error:
        known = ", ".join(sorted(each.opts[-1] for each in run_command.params if each.name in _ALLOWED))
        raise BadComment(f"{escaped(error.option_name)} is not an option of a job. These are: {known}") from None
    except click.ClickException as error:
        raise BadComment(error.format_message().rstrip(".")) from None
    except InvalidArgument as error:
        raise BadComment(f"--{error.last_error}".replace("--overdue_after", "--overdue-after")) from None
    return Comment(name, tuple(options), timezone)


def _check_options(options: list[str], expression: str) -> str | None:
    """Checks the options as `lockd run` does before it connects, and returns the value of --timezone."""
    parameters = [each for each in run_command.params if each.name in _ALLOWED]
    command = click.Command("job", params=parameters, add_help_option=False)
    context = command.make_context("job", list(options), allow_extra_args=True)
    if context.args or "--" in options:
        extra = escaped((context.args or ["--"])[0])
        raise BadComment(f"a job has one name, which only options can follow, but not {extra}")
    values = context.params
    try:
        checked_cron(expression, None)
    except InvalidArgument:
        expression = "@daily"  # That error belongs to the job's own line.
    limits = {name: values[name] for name in ("timezone", "keep", "attempts", "overdue_after")}
    run = RunSpec(None, every=None, cron=expression, **limits)
    ttl = run.default_ttl if values["ttl"] is None else values["ttl"]
    if not ttl:
        raise BadComment("--ttl must be more than 0")
    if values["time_limit"] == 0:
        raise BadComment("--time-limit must be more than 0. For no limit, leave it out")
    if (values["grace"] or 0) > ttl / 2:
        raise BadComment(f"--grace is {values['grace']:g}s, but it must be at most half of the TTL of {ttl:g}s")
    if values["no_wait"] and values["wait"] != math.inf:
        raise BadComment("--no-wait and --wait cannot be combined")
    zone: str | None = values["timezone"]
    return zone


def suggest_name(command: str) -> str:
    """Returns a name for a job, after the program that seems to do its work."""
    for word in re.sub(r"^\W*cd\s[^;&]*[;&]+", "", command).split():
        stem = os.path.basename(word.strip("\"'();"))
        if "=" not in word and re.fullmatch(r"[A-Za-z][\w.-]*", stem) and not _WRAPPERS.fullmatch(stem):
            return f"cron/{stem.partition('.')[0]}"
    return "cron/job"
