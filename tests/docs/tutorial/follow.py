"""Follows docs/tutorial.md as a reader would: types its commands into the terminals that it names, saves its files, and
compares what is shown.

    python -m tests.docs.tutorial.follow CLONE

CLONE is the folder from which pip installs lockd. Everything else happens in the current folder and in $HOME, and the
nodes listen on the ports that the page has.
"""

import os
import re
import select
import signal
import socket
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from tests.cli.terminal import Terminal
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import DOCS
from tests.support.time_zones import midday_zone

PAGE = DOCS / "tutorial.md"
FENCED = re.compile(r"^```(\w+) (?:terminal=(\d)|file=(\S+))\n(.*?)^```$", re.DOTALL | re.MULTILINE)
PROMPT = "<ready> "
SHELL = ["bash", "--norc", "--noprofile", "--noediting", "-i"]
CTRL_C = "^C"
MINUTE_S = 60
"""The page's crontab takes up to this long to become due."""

CHANGING = {
    r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d)?": "DATE",
    r"\d\d:\d\d UTC": "TIME",
    r"\b\d+m\d\ds\b|\b\d+(\.\d)?s\b": "SPAN",
    r"never renewed|renewed SPAN ago": "RENEWED",
    r"\[\d\] \d+": "[JOB] PROCESS",
    r"(leader|follower) +\d+ +\d+ +\d+ ": "ROLE ",
    r"node \d is the leader": "node N is the leader",
    r"\bcluster [0-9a-f]{16}: ": "",
    r"token \d+": "token N",
    r"^lockd [\d.]+( \(commit (\w{8}(-dirty)?|…)\))?$": "lockd VERSION",
    r"@web1:\d+": "@web1",
    r" {2,}": "  ",
}


@dataclass(frozen=True)
class Step:
    """One command, or Ctrl-C, or nothing, which is to look at what goes on; and what is to be seen then.

    goes_on: the command is still running when the reader turns to the next block.
    """

    terminal: str
    typed: str
    shown: str
    goes_on: bool


@dataclass(frozen=True)
class Saved:
    name: str
    text: str


OF_JOBS = re.compile(r"^\[\d\][+-]? +(Killed|Terminated|Done|Exit) .*\n?", re.MULTILINE)
"""What a shell says when a job has ended, at its next prompt or at a later one."""

COLOUR = re.compile(r"\x1b\[[\d;]*m")


def settled(text: str) -> str:
    """Without what differs from run to run."""
    for changing, constant in CHANGING.items():
        text = re.sub(changing, constant, text)
    return "\n".join(line.rstrip() for line in text.strip().splitlines())


def steps(page: str) -> Iterator[Step | Saved]:
    blocks = FENCED.findall(page)
    for place, (_, terminal, file, text) in enumerate(blocks):
        if file:
            yield Saved(file, text)
            continue
        later = next((each[3] for each in blocks[place + 1 :] if each[1] == terminal), "$ ")
        commands = re.split(r"^(?=\$ |\^C)", text, flags=re.MULTILINE)
        for number, command in enumerate(filter(None, commands)):
            is_last = number + 1 == len([each for each in commands if each])
            yield _step(terminal, command, goes_on=is_last and not later.startswith("$ "))


def _step(terminal: str, text: str, *, goes_on: bool) -> Step:
    if not text.startswith(("$ ", CTRL_C)):
        return Step(terminal, "", text, goes_on)
    first, _, shown = text.partition("\n")
    if "<<END" in first:
        document, _, shown = shown.partition("END\n")
        first = f"{first}\n{document}END"
    return Step(terminal, first.removeprefix("$ "), shown, goes_on)


class Shell(Terminal):
    """A reader's terminal, which does not echo what is typed."""

    def __init__(self, env: Mapping[str, str]) -> None:
        super().__init__(SHELL, env)
        self.sees(PROMPT)
        self.type("stty -echo\n")
        self.sees(PROMPT)
        self.seen = len(self.text)

    def follow(self, step: Step) -> None:
        """Raises AssertionError where something else is shown than the page says."""
        if step.typed:
            self.type("\x03" if step.typed == CTRL_C else f"{step.typed}\n")
        expected = ".*".join(map(re.escape, settled(step.shown).split("…")))
        try:
            eventually(lambda: self._shows(expected, goes_on=step.goes_on), MINUTE_S + TIMEOUT_S)
        except AssertionError as error:
            seen = settled(self._new())
            raise AssertionError(f"$ {step.typed}\nThe page shows:\n{step.shown}\nHere it is:\n{seen}") from error
        self.seen = len(self.text)

    def __enter__(self) -> Shell:
        return self

    def __exit__(self, *error: object) -> None:
        """Ends what runs there, too: nodes do not heed that their terminal has gone."""
        for process in psutil.Process(self.pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                process.kill()
        super().__exit__(*error)

    def _shows(self, expected: str, *, goes_on: bool) -> bool:
        while select.select([self._end()], [], [], 0)[0]:
            self.text += os.read(self._end(), 4096).decode()
        has_ended = PROMPT in self.text[self.seen :]
        assert not (goes_on and has_ended), "it has ended, and the page goes on with it"
        return (goes_on or has_ended) and re.fullmatch(expected, settled(self._new()), re.DOTALL) is not None

    def _new(self) -> str:
        text = self.text[self.seen :].replace("\r\n", "\n").replace(PROMPT, "")
        return OF_JOBS.sub("", COLOUR.sub("", text)).replace(f"ann@{socket.gethostname()}", "ann@web1")


def follow(page: str, clone: str) -> None:
    """Follows the page, but installs lockd from `clone` instead of the current folder."""
    bare = {name: value for name, value in os.environ.items() if not name.startswith(("LOCKD_", "PYTHON"))}
    env = {**bare, "PS1": PROMPT, "PS2": "", "TERM": "dumb", "COLUMNS": "100", "LOGNAME": "ann"}
    env |= {"TZ": midday_zone(), "VIRTUAL_ENV_DISABLE_PROMPT": "1", "LOCKD_CONFIG": os.devnull}
    shells: dict[str, Shell] = {}
    with ExitStack() as open_shells:
        for step in steps(page.replace("pip install --quiet ..", f"pip install --quiet {clone}")):
            if isinstance(step, Saved):
                Path(step.name).write_text(step.text)
                continue
            if step.terminal not in shells:
                shells[step.terminal] = open_shells.enter_context(Shell(env))
            print(f"{step.terminal}: {step.typed}", flush=True)
            shells[step.terminal].follow(step)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    follow(PAGE.read_text(), sys.argv[1])
