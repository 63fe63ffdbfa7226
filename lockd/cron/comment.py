"""Parses the `# lockd: NAME [OPTION]...` comment above a job, and suggests a name for a job that has none."""

import getopt
import math
import shlex
from collections.abc import Callable
from typing import Any, NamedTuple, get_args

from lockd.durations import SECONDS_MAX, parse_duration
from lockd.escape import escaped
from lockd.run.options import ConflictingOptions, InvalidOption, Recipients, RunOptions, option_name
from lockd.run.values import FOREVER, parse_signal
from lockd.supervision.scripts import main_program
from lockd_client._ensembl.uris import without_password

NAME_BYTES_MAX = 512
OVERLAPPING_NAME_BYTES_MAX = 460
"""An overlapping run also holds a lock whose name ends with its key."""


class BadComment(ValueError):
    """A job's comment is invalid."""


class Comment(NamedTuple):
    """Contains a job's name, and its options."""

    name: str
    options: RunOptions
    overlaps: bool = False
    keeps_output: bool = False


def parse_comment(text: str, expression: str, zone: str | None) -> Comment:
    """Parses the text after `# lockd:` for a job with this cron expression and default zone, or raises BadComment."""
    try:
        name, *words = shlex.split(text) or [""]
    except ValueError:
        raise BadComment("a quote is not closed") from None
    if not name or name.startswith("-"):
        raise BadComment("the comment must begin with the job's name, as in `# lockd: cron/backup --time-limit 2h`")
    if not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
        raise BadComment(f"the name must be 1 to {NAME_BYTES_MAX} bytes of printable characters")
    values: dict[str, Any] = {"cron": expression, "timezone": zone, **_parse_options(words)}
    overlaps = values.pop("overlap", False)
    keeps_output = values.pop("keep_output", False)
    if overlaps and len(name.encode()) > OVERLAPPING_NAME_BYTES_MAX:
        raise BadComment(f"with --overlap, the name must be at most {OVERLAPPING_NAME_BYTES_MAX} bytes")
    try:
        return Comment(name, RunOptions(**values, no_retry="attempts" not in values), overlaps, keeps_output)
    except (ConflictingOptions, InvalidOption) as error:
        raise BadComment(str(error)) from None


def _duration(text: str) -> float:
    seconds = parse_duration(text)
    if not 0 <= seconds <= SECONDS_MAX:
        raise ValueError(f"{text!r} is not between 0 seconds and 30 years")
    return seconds


def _wait(text: str) -> float:
    return math.inf if text in FOREVER else _duration(text)


def _integer(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def _recipients(text: str) -> str:
    if text not in get_args(Recipients):
        raise ValueError(f"{text!r} is not one of {', '.join(get_args(Recipients))}")
    return text


_PARSERS: dict[str, Callable[[str], object]] = {
    **dict.fromkeys(("time_limit", "ttl", "grace", "keep", "overdue_after", "lock_delay"), _duration),
    **dict.fromkeys(("timezone", "reason", "owner"), str),
    "attempts": _integer,
    "forward_to": _recipients,
    "wait": _wait,
    "when_asked": parse_signal,
}
"""The fields of `RunOptions` that a comment can give a value, each with the function that parses it."""
_FLAGS = ("close", "keep_output", "no_wait", "overlap", "quiet", "trust_exit_code")
_FIELDS = {option_name(field): field for field in (*_PARSERS, *_FLAGS)}
_SHORT_FIELDS = {"-w": "wait", "-n": "no_wait", "-o": "close", "-q": "quiet"}


def _parse_options(words: list[str]) -> dict[str, object]:
    """Returns the options that follow a job's name, by the names of their fields."""
    long_options = [option[2:] + ("" if field in _FLAGS else "=") for option, field in _FIELDS.items()]
    try:
        pairs, rest = getopt.getopt(words, "w:noq", long_options)
    except getopt.GetoptError as error:
        option = ("-" if len(error.opt) == 1 else "--") + error.opt
        raise BadComment(error.msg if option in _FIELDS | _SHORT_FIELDS else _unknown(option)) from None
    if rest or "--" in words:
        word = escaped(without_password(rest[0])) if rest else "--"
        raise BadComment(f"a job has one name, which only options can follow, but not {word}")
    values: dict[str, object] = {}
    written = [word.partition("=")[0] for word in words]
    for option, text in pairs:
        if option in _FIELDS and option not in written:  # getopt accepts abbreviations, but `lockd run` does not.
            raise BadComment(f"options cannot be abbreviated. Write {option}")
        field = (_FIELDS | _SHORT_FIELDS)[option]
        try:
            values[field] = True if field in _FLAGS else _PARSERS[field](text)
        except ValueError as error:
            raise BadComment(f"Invalid value for '{option_name(field)}': {error}") from None
    return values


def _unknown(option: str) -> str:
    return f"{escaped(option)} is not an option of a job. These are: {', '.join(sorted(_FIELDS))}"


def suggest_name(command: str) -> str:
    """Returns a name for a job, after the program that seems to do its work."""
    return "cron/" + ((main_program(command) or "").partition(".")[0] or "job")
