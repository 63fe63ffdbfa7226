"""Runs the code blocks of a page that name a step, as in "```console step=restore host=db1".

An `sh` block is a script that must succeed. A `console` block is a transcript, whose commands must print what it shows.
In a transcript, "…" stands for any text.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import lockd
from tests.docs.runbooks.machines import OPERATOR, Machines
from tests.support.eventually import eventually

BLOCK = re.compile(r"^```(sh|console) step=(\S+)(?: host=(\S+))?\n(.*?)^```$", re.DOTALL | re.MULTILINE)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
READ_ONLY = re.compile(r"\blockd (status|doctor|list|member list|grace --cluster)\b")
"""These commands are repeated until the cluster has settled in the state that the page shows."""

CURRENT_BUILD = re.compile(rf"({re.escape(lockd.__version__)} +(?:\(commit )?)[0-9a-f]{{8}}(-dirty)?\b")
"""The manual omits the commit after the current version, because the release will have a later one."""

REWRITE_TRIES = 3

CHANGING = {
    r"\b\d+\.\d+\.\d+ +([0-9a-f]{8}(-dirty)?\b|…)": "BUILD",  # This comes first, while lines are still separate.
    r"\s+": " ",
    r"(answer: db\d:2080:) .*? Check": r"\1 REASON Check",  # gRPC has several ways to say that a host is silent.
    r"(lockd: db\d:2080:) .*? cluster": r"\1 REASON cluster",
    r"\b\d+\.\d+\.\d+\b": "VERSION",
    r"\b[0-9a-f]{16}\b": "CLUSTER",
    r"\b(leader|follower) \d \d+ \d+ ": "ROLE ",
    r"\b\d{15}\b": "TOKEN",
    r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d": "DATE",
    r"\b(\d+(\.\d+)?(ms|s|m|h|d))+\b": "SPAN",
    r"node \d is the leader": "node N is the leader",
    r"from node \d": "from node N",
}


def settled(text: str) -> str:
    """Replaces the parts of the output that differ from run to run."""
    for changing, constant in CHANGING.items():
        text = re.sub(changing, constant, text)
    return text.strip()


def matches(shown: str, printed: str) -> bool:
    pattern = ".*".join(re.escape(part.strip()) for part in settled(shown).split("…"))
    return re.fullmatch(pattern, settled(printed)) is not None


class Page:
    """A page whose steps are run on emulated machines. With `rewrite`, output that differs replaces the page's.

    The page is saved only by `save()`, because a changed file would make later nodes report a `-dirty` commit.
    """

    def __init__(self, path: Path, machines: Machines, *, rewrite: bool) -> None:
        self._path = path
        self._text = path.read_text()
        self._machines = machines
        self._rewrite = rewrite

    def follow(self, step: str) -> None:
        """Runs the blocks of one step in order. Raises AssertionError if a command prints something else."""
        blocks = [block for block in BLOCK.finditer(self._text) if block[2] == step]
        assert blocks, f"{self._path.name} has no step {step}"
        for block in blocks:
            language, _, host, text = block.groups(OPERATOR)
            if language == "sh":
                self._machines.run(text, host)
                continue
            transcript = "".join(self._type(text, host))
            self._text = self._text.replace(block[0], block[0].replace(text, transcript))

    def save(self) -> None:
        if self._rewrite:
            self._path.write_text(self._text)

    def _type(self, transcript: str, host: str) -> Iterator[str]:
        """Types each command of a transcript, and yields it with the output that the page should show."""
        for command, shown in COMMAND.findall(transcript):
            printed = self._output(command, shown, host)
            if matches(shown, printed):
                printed = shown
            else:
                assert self._rewrite, (
                    f"$ {command}\n{self._path.name} shows:\n{shown}\nThe command printed:\n{printed}\n"
                    "If that is right, run: python -m tests.docs.runbooks.run --rewrite"
                )
                printed = CURRENT_BUILD.sub(r"\1…", printed)
            yield f"$ {command}\n{printed}"

    def _output(self, command: str, shown: str, host: str) -> str:
        outputs = []

        def is_final() -> bool:
            outputs.append(self._machines.type(command, host))
            is_given_up = self._rewrite and len(outputs) == REWRITE_TRIES
            return is_given_up or not READ_ONLY.search(command) or matches(shown, outputs[-1])

        try:
            eventually(is_final)
        except AssertionError:
            if not outputs:
                raise
        return outputs[-1]
