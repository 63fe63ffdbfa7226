"""Defines the options of a run, which come from the command line of `lockd run` or from a comment in a crontab."""

import math
import signal
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal

from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import InvalidArgument
    from lockd_client._schedules.run_spec import RunSpec

Recipients = Literal["all", "command"]

TTL_S = 30.0
SHORT_TTL_S = 10.0
"""A short --at-least lowers the default TTL, but not below this value."""

_KINDS = ("once", "every", "cron")
_RECORD_OPTIONS = (*_KINDS, "timezone", "overdue_after", "keep", "attempts")
_CONFLICTS = {
    "at_least": "the run record already keeps other hosts from repeating the job",
    "when_wanted": "a caller that waits for the same work would interrupt it, and a clean exit would be recorded as "
    "success",
}
"""The options that cannot be combined with a run record, each with the reason."""


class ConflictingOptions(ValueError):
    """Two options exclude each other, or one lacks another that it requires."""


class InvalidOption(ValueError):
    """An option has an invalid value. `suggestion` has that option and a valid value, if there is an obvious one."""

    def __init__(self, message: str, suggestion: tuple[str, float] | None = None) -> None:
        super().__init__(message)
        self.suggestion = suggestion


@dataclass(frozen=True, kw_only=True)
class RunOptions:
    """Says how a run waits for its lock, holds it, records its result and supervises its command.

    Each field is the option of `lockd run` with the same name, and durations are in seconds. The constructor raises
    ConflictingOptions or InvalidOption.
    """

    wait: float | None = None
    no_wait: bool = False
    quiet: bool = False
    independent: bool = False

    ttl: float | None = None
    grace: float | None = None
    lock_delay: float = 0.0
    at_least: float = 0.0
    reason: str | None = None
    owner: str | None = None

    once: str | None = None
    every: float | None = None
    cron: str | None = None
    timezone: str | None = None
    overdue_after: float | None = None
    keep: float | None = None
    attempts: int | None = None
    no_retry: bool = False
    trust_exit_code: bool = False

    time_limit: float | None = None
    close: bool = False
    when_wanted: signal.Signals | None = None
    when_asked: signal.Signals | None = None
    forward_to: Recipients = "all"
    single_sigterm: bool = False

    def __post_init__(self) -> None:
        self._check_combination()
        ttl = self.lease
        if self.time_limit == 0:
            raise InvalidOption("--time-limit must be more than 0. For no limit, leave it out")
        if ttl == 0:
            problem = "--ttl must be more than 0. For a lock that never expires, use `lockd lock`"
            raise InvalidOption(problem, ("--ttl", TTL_S))
        if self.grace is not None and self.grace > ttl / 2:
            problem = f"--grace is {self.grace:g}s, but it must be at most half of the TTL of {ttl:g}s"
            raise InvalidOption(problem, ("--grace", ttl / 2))

    @property
    def record_option(self) -> str:
        """The option that gives the run a record, such as `--cron`, or an empty string for a plain lock."""
        return next((option_name(kind) for kind in _KINDS if getattr(self, kind) is not None), "")

    @property
    def record_arguments(self) -> dict[str, Any] | None:
        """The arguments for the client's `RunSpec`, or None for a plain lock."""
        if not self.record_option:
            return None
        return {"key" if name == "once" else name: getattr(self, name) for name in _RECORD_OPTIONS}

    @property
    def longest_wait(self) -> float:
        """The seconds for which the run waits for its lock, which may be infinite."""
        if self.no_wait:
            return 0.0
        if self.wait is not None:
            return self.wait
        return 0.0 if self.at_least else math.inf  # A host that waited out --at-least would repeat the job.

    @cached_property
    def lease(self) -> float:
        """The TTL, or else its default for this kind of run."""
        spec = self._checked_record()
        if self.ttl is not None:
            return self.ttl
        if self.at_least:
            return min(TTL_S, max(SHORT_TTL_S, self.at_least))
        return spec.default_ttl if spec else TTL_S

    def _check_combination(self) -> None:
        given = [name for name in _RECORD_OPTIONS if getattr(self, name) is not None]
        kinds = [option_name(name) for name in given if name in _KINDS]
        for name in ("timezone", "overdue_after"):
            if name in given and self.every is None and self.cron is None:
                raise ConflictingOptions(f"{option_name(name)} requires --every or --cron")
        if given and not kinds:
            raise ConflictingOptions(f"{option_name(given[0])} requires --once, --every or --cron")
        if len(kinds) > 1:
            advice = "" if self.once is None else ": put the key into the name of a scheduled job"
            raise ConflictingOptions(f"{kinds[0]} and {kinds[1]} cannot be combined{advice}")
        for name, reason in _CONFLICTS.items():
            if kinds and getattr(self, name):
                raise ConflictingOptions(f"{kinds[0]} and {option_name(name)} cannot be combined: {reason}")
        if self.no_wait and self.wait not in (None, math.inf):
            raise ConflictingOptions("--no-wait and --wait cannot be combined")

    def _checked_record(self) -> RunSpec | None:
        arguments = self.record_arguments
        if arguments is None:
            return None
        from lockd_client import InvalidArgument
        from lockd_client._schedules.run_spec import RunSpec

        try:
            return RunSpec(**arguments)
        except InvalidArgument as error:
            argument, problem = split_error(error)
            subject = "the key of --once" if argument == "key" else option_name(argument)
            raise InvalidOption(escaped(f"{subject} {problem}")) from None


def option_name(field: str) -> str:
    """Returns the option for a field of `RunOptions`, such as `--time-limit` for `time_limit`."""
    return "--" + field.replace("_", "-")


def split_error(error: InvalidArgument) -> tuple[str, str]:
    """Returns the argument that the client has refused, and the rest of its message, which begins with that name."""
    from lockd_client._arguments import argument_of

    argument = argument_of(error)
    return argument, str(error).removeprefix(f"{argument} ")
