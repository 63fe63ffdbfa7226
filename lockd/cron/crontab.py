"""Parses a crontab as Debian's cron does, together with the `# lockd:` comments that name its jobs."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from lockd.cron import dialects
from lockd.cron.comment import BadComment, Comment, parse_comment, suggest_name
from lockd.run.options import RunOptions, split_error
from lockd_client import InvalidArgument
from lockd_client._config import files
from lockd_client._schedules.cron import CronSchedule, checked_cron
from lockd_client._schedules.periods import checked_zone

DEFAULT_SHELL = "/bin/sh"
INPUT_BYTES_MAX = 4096
"""A job's input must fit into an empty pipe."""

_COMMENT = re.compile(r"#+\s*lockd\s*:(.*)", re.IGNORECASE)
_VARIABLE = re.compile(r"""("[^"=]+"|'[^'=]+'|[^\s="']+)[ \t]*=[ \t]*(.*?)[ \t]*""")
_JOB = re.compile(r"(@[^ \t]*|(?:[^ \t]+[ \t]+){4}[^ \t]+)[ \t]*(.*)")
_DISABLED_JOB = re.compile(r"#+\s*(@[a-z]+|([0-9*][0-9*,/-]*\s+){3}\S+\s+\S+)\s+\S.*")
_TIME_FIELD = re.compile(
    r"([0-9*?][0-9*,/#L-]*|(sun|mon|tue|wed|thu|fri|sat)([,-]\w{3})*(#[1-5])?)([ \t]|$)", re.IGNORECASE
)

_CONNECTION_VARIABLES = frozenset(
    f"LOCKD_{each}" for each in ("ENDPOINTS", "CONFIG", "TOKEN", "TOKEN_FILE", "CACERT", "CERT", "KEY", "INSECURE")
)
_WITHOUT_EFFECT = {
    "MAILTO": "lockd cron sends no mail. It prints each job's output, and `lockd runs jobs` shows failed jobs",
    "RANDOM_DELAY": "jobs start at their scheduled times",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class CrontabJob:
    """Describes one line of a crontab, with the options in its comment and the variables that are set above it."""

    name: str
    line: int
    schedule: CronSchedule
    options: RunOptions = field(default_factory=RunOptions)
    overlaps: bool = False
    keeps_output: bool = False
    command: str
    input: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)

    @property
    def shell(self) -> str:
        return self.variables.get("SHELL") or DEFAULT_SHELL


class Problem(NamedTuple):
    """Describes an error or a warning about a line of a crontab, or about the whole file if `line` is 0."""

    line: int
    text: str
    is_error: bool = True

    def describe(self, file: str) -> str:
        return f"{file}{f':{self.line}' if self.line else ''}: {'' if self.is_error else 'warning: '}{self.text}"


@dataclass(slots=True)
class Crontab:
    """Contains the jobs and problems of a crontab. A job without a valid comment has an empty name, and an error."""

    jobs: list[CrontabJob] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)

    @property
    def has_errors(self) -> bool:
        return any(each.is_error for each in self.problems)


def parse(content: bytes) -> Crontab:
    """Returns the jobs of a crontab and all its problems."""
    try:
        text = files.text(content)
    except files.BadFile as error:
        return Crontab(problems=[Problem(0, f"the file {error}")])
    parser = _Parser()
    for number, line in enumerate(text.split("\n"), 1):
        parser.read(number, line.lstrip(" \t"))
    return parser.finish()


def split_input(text: str) -> tuple[str, str]:
    """Splits the rest of a line into the command and its input, at the first `%` that is not escaped."""
    parts = re.fullmatch(r"((?:\\.?|[^\\%])*)%?(.*)", text)
    assert parts is not None
    command = re.sub(r"\\([\\%])", r"\1", parts[1])
    lines = re.sub(r"\\%|%", lambda found: "\n" if found[0] == "%" else "%", parts[2])
    return command, lines + "\n" if lines and not lines.endswith("\n") else lines


class _Parser:
    """Reads a crontab line by line."""

    def __init__(self) -> None:
        self._crontab = Crontab()
        self._variables: dict[str, str] = {}
        self._zone: str | None = None
        self._comment: tuple[int, str] | None = None  # The `# lockd:` comment that awaits its job, with its line.
        self._lines_by_name: dict[str, int] = {}
        self._unused_variables: dict[str, int] = {}  # The line of each variable that no job has followed yet.

    def read(self, number: int, line: str) -> None:
        if comment := _COMMENT.fullmatch(line):
            if self._comment:
                self._report(number, f"line {self._comment[0]} also has a `# lockd:` comment, with no job in between")
            self._comment = number, comment[1]
        elif _DISABLED_JOB.fullmatch(line):
            self._comment = None  # Its name must not pass to the next job.
        elif line.startswith("#") or not line.strip():
            pass
        elif variable := _VARIABLE.fullmatch(line):
            self._read_variable(number, variable[1].strip("\"'"), variable[2])
        else:
            self._read_job(number, line)

    def finish(self) -> Crontab:
        if self._comment:
            self._report(self._comment[0], "no job follows this comment. It belongs above the job's line")
        if not self._crontab.jobs:
            return self._crontab
        for name, number in self._unused_variables.items():
            self._report(number, f"{name} has no effect, because {dialects.VARIABLES_APPLY_BELOW}", is_error=False)
        return self._crontab

    def _report(self, line: int, text: str, *, is_error: bool = True) -> None:
        self._crontab.problems.append(Problem(line, text, is_error))

    def _read_variable(self, number: int, name: str, value: str) -> None:
        if value[:1] in ("'", '"'):
            if value.find(value[0], 1) != len(value) - 1:
                self._report(number, f"the value of {name} must end with its closing quote. No comment can follow it")
            value = value[1:-1]
        if name in _CONNECTION_VARIABLES:
            self._report(number, f"{name} must be set in the environment of `lockd cron`, which the jobs inherit")
        elif name in _WITHOUT_EFFECT and value:
            self._report(number, f"{name} has no effect: {_WITHOUT_EFFECT[name]}", is_error=False)
        elif name == "CRON_TZ":
            try:
                checked_zone(value or None)
                self._zone = value or None
            except InvalidArgument as error:
                self._report(number, f"CRON_TZ {split_error(error)[1]}")
        if name not in _WITHOUT_EFFECT:
            self._unused_variables[name] = number
        for job in self._crontab.jobs:
            if name not in job.variables and dialects.uses_variable(job.command, name):
                self._unused_variables.pop(name, None)
                problem = (
                    f"the job on line {job.line} does not get this {name}, because {dialects.VARIABLES_APPLY_BELOW}"
                )
                self._report(number, problem, is_error=False)
        if name != "LOGNAME":  # cron does not let a crontab change it.
            self._variables = self._variables | {name: value}

    def _read_job(self, number: int, line: str) -> None:
        parts, named_by = _JOB.fullmatch(line), self._comment
        self._comment = None
        self._unused_variables = {}
        if parts is None or line[0] not in "0123456789*@":
            self._report(number, "expected five time fields and a command, or NAME=VALUE")
            return
        command, text = split_input(parts[2])
        if problem := _unsupported(parts[1], command, text):
            self._report(number, problem)
            return
        if text:  # supercronic and BusyBox give % no meaning, and their users write `date +%F`.
            advice = "as in cron, and the rest is its input. For a percent sign, write \\%"
            self._report(number, f"the command ends at its first %, {advice}", is_error=False)
        try:
            schedule = checked_cron(parts[1], self._zone)
        except InvalidArgument as error:
            self._read_comment(number, named_by, command, "@daily")  # Report its errors too.
            self._report(number, f"the schedule {split_error(error)[1]}")
            return
        comment = self._read_comment(number, named_by, command, parts[1])
        schedule = schedule._replace(zone=checked_zone(comment.options.timezone or self._zone))
        for warning in dialects.differences(schedule.fields, parts[2], has_every_weekday=schedule.has_every_weekday):
            self._report(number, warning, is_error=False)
        job = CrontabJob(
            name=comment.name,
            line=number,
            schedule=schedule,
            options=comment.options,
            overlaps=comment.overlaps,
            keeps_output=comment.keeps_output,
            command=command,
            input=text,
            variables=self._variables,
        )
        self._crontab.jobs.append(job)

    def _read_comment(self, number: int, named_by: tuple[int, str] | None, command: str, expression: str) -> Comment:
        """Returns the comment of the job on a line. If it is missing or invalid, that is reported."""
        advice = "Put a comment like this above it, with a name that nothing else in the cluster uses"
        if named_by is None:
            self._report(number, f"the job has no name. {advice}:\n  # lockd: {self._new_name(number, command)}")
            return Comment("", RunOptions())
        try:
            comment = parse_comment(named_by[1], expression, self._zone)
        except BadComment as error:
            self._report(named_by[0], str(error))
            return Comment("", RunOptions())
        if (first := self._lines_by_name.setdefault(comment.name, number)) != number:
            problem = f"the job on line {first} is also named {comment.name}, and only one of them would run"
            self._report(named_by[0], f"{problem}. Use another name:\n  # lockd: {comment.name}-{number}")
        return comment

    def _new_name(self, number: int, command: str) -> str:
        name = suggest_name(command)
        return name if self._lines_by_name.setdefault(f"# {name}", number) == number else f"{name}-{number}"


def _unsupported(expression: str, command: str, text: str) -> str:
    """Returns why a line cannot be a job whatever its schedule is, or an empty string."""
    if expression == "@reboot":
        return "@reboot is not supported, because it concerns one host. Leave this line to cron or systemd"
    if "\u00a0" in expression:
        return "the schedule has a no-break space: replace it with a normal space"
    if not command.strip():
        return "the line has no command. It needs five time fields, or a name such as @daily, and then a command"
    if not expression.startswith("@") and _TIME_FIELD.match(command):
        return "the schedule has more than five fields. Seconds and years are not supported"
    if len(text.encode()) > INPUT_BYTES_MAX:
        return f"the input after % has {len(text.encode())} bytes; the limit is {INPUT_BYTES_MAX}"
    return ""
