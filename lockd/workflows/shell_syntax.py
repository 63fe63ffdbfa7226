"""Finds what only a shell would understand in a command that is run without one.

A script that the command passes to a shell, as in `sh -c SCRIPT`, is left to that shell.
"""

import os
import re
import shlex
from collections.abc import Collection, Sequence
from typing import Final

from lockd.supervision.scripts import SHELLS

_TAKE_SCRIPTS: Final = SHELLS | {"fish", "su", "runuser", "sg", "flock", "script", "sbatch"}
"""Programs that give a shell the word that follows one of the options in _SCRIPT_OPTION."""
_SCRIPT_OPTION: Final = re.compile(r"-[A-Za-z]*c[A-Za-z]*|--(?:command|wrap)(?P<script>=.*)?", re.DOTALL)
_JOIN_ARGUMENTS: Final = frozenset({"ssh", "pdsh", "clush", "qrsh", "bsub", "parallel"})
"""Programs that join their arguments into a script, usually for a shell on another host."""

_QUOTED: Final = r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\""""
_WORD: Final = re.compile(rf"(?:{_QUOTED}|[^ \t\r\n])+", re.DOTALL)
_OPERATOR: Final = re.compile(r"\|\|?|&&?|[12&]?>>?|2>&1|[<;]")
_NEEDS_SHELL: Final = re.compile(r"\|\|?|&&?|>>?|[<;`]|\$(?=[({A-Za-z_])")
_VARIABLE: Final = re.compile(r"\$\{?([A-Z][A-Z0-9_]+)\b\}?")
_START_OF_PATH: Final = re.compile(r"(?:[\w-]+=|-\w)?(~/|\$\{?[A-Z][A-Z0-9_]+\}?(?=/))")


def shell_syntax(command: str | Sequence[str], variables: Collection[str]) -> str:
    """Returns an operator, or else what unexpanded() finds. Single quotes in a string make both literal."""
    if not isinstance(command, str):
        is_find = "find" in map(os.path.basename, command)  # Its -exec ends with a semicolon.
        operators = (word for word in _without_scripts(command, command) if not (is_find and word == ";"))
        return next(filter(_OPERATOR.fullmatch, operators), "") or unexpanded(command, variables)
    if "\n" in without_quoted(command.strip()):
        return "\n"
    words, written = shlex.split(command), _WORD.findall(command)
    for word in _without_scripts(words, written):
        if found := _NEEDS_SHELL.search(without_quoted(word)):
            return found[0]
    visible = [re.sub(_QUOTED, _double_quoted, word, flags=re.DOTALL) for word in written]
    return _unexpanded(words, visible, variables)


def unexpanded(command: Sequence[str], variables: Collection[str]) -> str:
    """Returns a `~/` or a variable that the program would get literally, or else "".

    A name after a `$` is a variable if a path starts with it, or if the command gets such a variable. Those are the
    ones of this process, and `variables`.
    """
    return _unexpanded(command, command, variables)


def without_quoted(text: str) -> str:
    """Replaces each quoted part of a command line with an underscore."""
    return re.sub(_QUOTED, "_", text, flags=re.DOTALL)


def _unexpanded(words: Sequence[str], visible: Sequence[str], own: Collection[str]) -> str:
    is_local = True
    for word in _without_scripts(words, visible):
        if is_local and (start := _START_OF_PATH.match(word)):
            return start[1]
        # A word with spaces may be a script for another interpreter.
        for found in () if " " in word else _VARIABLE.finditer(word):
            if found[1] in own or (is_local and found[1] in os.environ):
                return found[0]
        is_local = is_local and os.path.basename(word) not in _JOIN_ARGUMENTS
    return ""


def _without_scripts(words: Sequence[str], forms: Sequence[str]) -> list[str]:
    """Returns another form of each of a command's words, except of those that are scripts."""
    kept = []
    takes_script = is_script_next = False
    for word, form in zip(words, forms, strict=True):
        if is_script_next and not word.startswith("-"):
            takes_script = is_script_next = False
        elif takes_script and (option := _SCRIPT_OPTION.fullmatch(word)):
            is_script_next = not option["script"]
        else:
            takes_script = takes_script or os.path.basename(word) in _TAKE_SCRIPTS
            kept.append(form)
    return kept


def _double_quoted(quoted: re.Match[str]) -> str:
    return quoted[0][1:-1] if quoted[0].startswith('"') else "_"
