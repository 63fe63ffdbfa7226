"""Defines the click parameter types for lock names, fencing tokens, durations, signals and text."""

import math
import re
import shlex
import signal
from typing import NoReturn, get_args

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.durations import DAY_S, SECONDS_MAX, parse_duration
from lockd.escape import escaped
from lockd.run.options import Recipients
from lockd.run.values import FOREVER, parse_signal

TOKEN_MAX = 2**53 - 1
SIZE_MAX = 4096
CRON_FIELDS = 5


def _label(param: click.Parameter | None, ctx: click.Context | None) -> str:
    """Returns the name by which an error message refers to a parameter."""
    return "a value" if param is None or ctx is None else param.get_error_hint(ctx)


class Text(click.ParamType[str]):
    """Accepts any valid UTF-8, which is all that can be sent to a node. The node checks the length and characters."""

    name = "text"
    error_suffix = ""
    """The text that ends every error message."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            value.encode()
        except UnicodeEncodeError:  # Python decodes invalid bytes in arguments as surrogates.
            exits.fail(f"{_label(param, ctx)} is not valid UTF-8: {escaped(value)}{self.error_suffix}", exits.DATA)
        return value


class Name(Text):
    """Parses a lock name. It refuses an empty one, which some calls give another meaning."""

    name = "name"
    error_suffix = ". A name must be 1 to 512 bytes of UTF-8 without control characters."

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not value:
            exits.fail(f"{_label(param, ctx)} is empty{self.error_suffix}", exits.DATA)
        return super().convert(value, param, ctx)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> candidates.Items:
        return candidates.names(ctx, param, incomplete)


class Prefix(Name):
    """Parses the prefix of a tree lock, which cannot be empty."""

    name = "prefix"
    error_suffix = ". A prefix must be 1 to 512 bytes of UTF-8 without control characters."


class Reason(Text):
    """Parses a reason that must not be blank."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not value.strip():
            exits.fail(f"{_label(param, ctx)} is empty; tell the others why you need this", exits.DATA)
        return super().convert(value, param, ctx)


class SlotOf(click.ParamType[tuple[str, int | None]]):
    """Parses `NAME` or `NAME=N` into a semaphore's name and its number of slots. The last `=` separates the two."""

    name = "semaphore"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, int | None]:
        name, equals, slots = value.rpartition("=")
        if not equals:
            return NAME.convert(value, param, ctx), None
        if not re.fullmatch("[0-9]{1,4}", slots) or not 1 <= int(slots) <= SIZE_MAX:
            self.fail(f"the number of slots in {value!r} must be between 1 and {SIZE_MAX}, as in copy=4", param, ctx)
        return NAME.convert(name, param, ctx), int(slots)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> candidates.Items:
        return candidates.semaphores(ctx, param, incomplete)


class Signal(click.ParamType[signal.Signals]):
    """Parses a signal as kill(1) does: by its name, with or without `SIG`, or by its number."""

    name = "signal"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> signal.Signals:
        try:
            return parse_signal(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> candidates.Items:
        return candidates.signals(ctx, param, incomplete)


class SignalRecipients(click.Choice[str]):
    """Parses who gets the signals that `lockd run` forwards."""

    def fail(self, message: str, param: click.Parameter | None = None, ctx: click.Context | None = None) -> NoReturn:
        super().fail(f"{message} If the sender signals every process itself, pass --single-sigterm", param, ctx)


class Token(click.IntRange):
    """Parses a fencing token, and lets the shell complete it from the lock's current holders."""

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> candidates.Items:
        return candidates.tokens(ctx, param, incomplete)


class Duration(click.ParamType[float]):
    """Parses a duration into seconds. It accepts a plain number of seconds, or units as in `5m` and `1h30m`."""

    name = "duration"

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = self._parse(value, param, ctx)
        if not 0 <= seconds <= SECONDS_MAX:
            exits.fail(f"{_label(param, ctx)} is {value}; it must be between 0 seconds and 30 years", exits.DATA)
        return seconds

    def _parse(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return parse_duration(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


class DurationRange(Duration):
    """Parses a duration that the command itself limits. A value outside of the range is a usage error."""

    def __init__(self, *, max_days: int = 1, allows_zero: bool = True) -> None:
        self._max_days, self._allows_zero = max_days, allows_zero

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = self._parse(value, param, ctx)
        if not 0 <= seconds <= self._max_days * DAY_S or not (seconds or self._allows_zero):
            least = "at least 0" if self._allows_zero else "more than 0"
            self.fail(f"{value} is out of range; it must be {least} and at most {self._max_days}d", param, ctx)
        return seconds


class Wait(Duration):
    """Parses a duration, or `forever` (also written -1), which becomes infinity."""

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if value == math.inf or value in FOREVER:
            return math.inf
        return super().convert(value, param, ctx)


class Period(Duration):
    """Parses the period of a scheduled job, which is a duration or `1w`. The client checks that it divides a day."""

    name = "period"

    def convert(self, value: str | float, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, str) and (value.startswith("@") or len(value.split()) == CRON_FIELDS):
            self.fail(f"this is a cron expression, not a period. Use --cron {shlex.quote(value)}", param, ctx)
        return super().convert("7d" if value == "1w" else value, param, ctx)


NAME = Name()
PREFIX = Prefix()
TEXT = Text()
REASON = Reason()
SLOT_OF = SlotOf()
SIGNAL = Signal()
RECIPIENTS = SignalRecipients(get_args(Recipients))
SIZE = click.IntRange(1, SIZE_MAX)
DURATION = Duration()
PERIOD = Period()
WAIT = Wait()
TOKEN = Token(min=1, max=TOKEN_MAX)
