"""Every `lockd` command that a page shows has a name, options and arguments that exist."""

import re
import shlex
from collections.abc import Iterator

import click
import pytest

from lockd.cli import main
from tests.conventions.sources import FENCED, PAGES, ROOT

PROMPT = re.compile(r"^(?:\$ |[\d*/,-]+(?: +[\d*/,-]+){4} +)?(?:\S*bin/)?lockd (?=[a-z-])")
"""What may stand before the command in a line: a shell's prompt or a crontab's time, and a folder."""


def shown() -> Iterator[tuple[str, str]]:
    """Pages, and lines of their examples that begin with a lockd command."""
    for page in PAGES:
        for block in FENCED.findall(page.read_text()):
            for line in block.replace("\\\n", " ").splitlines():
                if PROMPT.match(line):
                    yield str(page.relative_to(ROOT)), PROMPT.sub("", line)


def _context(command: click.Command) -> click.Context:
    """With the help options of lockd: a command keeps those with which it was first asked."""
    return click.Context(command, help_option_names=["-h", "--help"])


def check(words: list[str]) -> None:
    """Raises click's UsageError. Looks at no value."""
    command: click.Command = main
    while isinstance(command, click.Group) and not words[0].startswith("-"):
        name, *words = words
        found = command.get_command(_context(command), name)
        assert found is not None, f"there is no command {name}"
        command = found
    parser = command.make_parser(_context(command))
    _, left, _ = parser.parse_args(words)
    assert not left


def test_docs_checker_finds_more_than_twenty_command_examples() -> None:
    assert len(set(shown())) > 20


@pytest.mark.parametrize(("page", "line"), sorted(set(shown())))
def test_documented_command_has_valid_options_and_arguments(page: str, line: str) -> None:
    words = shlex.split(re.sub(r"\$\([^()]*\)", "OUTPUT", line), comments=True)
    ends = [place for place, word in enumerate(words) if word in ("|", "||", "&&", ";", ">", "2>", "&", "2>/dev/null")]
    check(words[: ends[0]] if ends else words)
