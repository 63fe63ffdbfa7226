"""Reads a command line, and the shell scripts that it runs, to find the programs that it names.

A program such as sbatch exits too quickly for a scan of the processes to see it. This reading is approximate, because
it expands no variables and follows no branches. So a script may cause a warning, but never a refusal.
"""

import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise, takewhile
from typing import NamedTuple

from lockd.supervision.launchers import SUBMITTERS, launcher_named

_DEPTH_MAX = 4
_FILES_MAX = 200
_BYTES_MAX = 64 * 1024

SHELLS = frozenset({"sh", "bash", "dash", "ash", "ksh", "mksh", "zsh", "csh", "tcsh"})
_WRAPPERS = frozenset(
    {"env", "exec", "time", "nice", "ionice", "chrt", "taskset", "numactl", "nohup", "setsid", "stdbuf", "timeout"}
    | {"sudo", "doas", "su", "runuser", "setpriv", "flock", "chronic", "xargs", "parallel", "salloc", "eval"}
)
"""Programs that run a command that is among their arguments."""
_KEYWORDS = frozenset({"if", "then", "elif", "else", "fi", "while", "until", "do", "done", "esac", "!", "{", "}"})
_PREPARATIONS = frozenset({"cd", "set", "export", "umask", "ulimit", "trap", "test", "[", "[[", ".", "source", "for"})
"""Commands that say little about what a script is for."""

_HERE_DOCUMENT = re.compile(
    r"""(?<!<)<<-?[ \t]*+['"\\]?([A-Za-z_]\w*+)['"]?([^\n]*+\n?).*?(?:^\t*+\1$|\Z)""", re.DOTALL | re.MULTILINE
)
_QUOTED = r"""'[^']*'|"(?:\\.|[^"\\])*"|\\."""
_TOKEN = re.compile(
    rf"""\#[^\n]* | \\\n
    | (?P<redirection>\d*[<>]+[&|]?|&>+)
    | (?P<separator>\$\(|[;&|()`\n])
    | (?P<word>(?:{_QUOTED}|\$(?!\()|[^\s;&|()`<>'"\\$])+)""",
    re.VERBOSE | re.DOTALL,
)
_ASSIGNMENT = re.compile(r"\w+=")
_PLAIN_NAME = re.compile(r"[\w.+-]+")
_DIRECTIVE = re.compile(r"^#(?:SBATCH|PBS|\$|BSUB)[ \t]([^#\n]*)", re.MULTILINE)
"""A job's script can give its submitter options in such a line."""
_WAITS = {
    "sbatch": re.compile(r"--wait|-[HOQsv]*W[HOQsv]*|--test-only|--help|--usage|--version|-V"),
    "qsub": re.compile(r"-I|(-W ?)?(\S+,)?block=[tT]rue\S*|-sync y(es)?|--version"),
    "bsub": re.compile(r"-K|-I[A-Za-z]*|-V"),
}
"""With one of these arguments, a submitter waits for its job or submits none."""


class Launches(NamedTuple):
    """The launchers that a command names, and the first that submits a job without waiting for it, if any."""

    launchers: frozenset[str]
    submitter: str


@dataclass
class _Files:
    """Finds files as the command would. `seen` collects the names that have been looked up."""

    environment: Mapping[str, str]
    seen: set[str] = field(default_factory=set)

    def which(self, program: str) -> str | None:
        return shutil.which(program, path=self.environment.get("PATH", os.defpath))


def find_launches(arguments: Sequence[str], environment: Mapping[str, str]) -> Launches:
    """Finds the launchers in a command line, also behind programs such as env, and in shell strings and scripts."""
    found = _calls(arguments, _DEPTH_MAX, _Files(environment))
    calls = [(launcher_named(os.path.basename(call[0])), call[1:]) for call in found]
    submitters = (name for name, rest in calls if name and name in SUBMITTERS and not _waits(name, rest, environment))
    return Launches(frozenset(name for name, _ in calls if name), next(submitters, ""))


def own_submitter(arguments: Sequence[str], environment: Mapping[str, str]) -> str:
    """Returns the name of a command's own program if that submits a job without waiting for it, and otherwise ""."""
    program = os.path.basename(arguments[0])
    return program if program in SUBMITTERS and not _waits(program, arguments[1:], environment) else ""


def main_program(script: str) -> str | None:
    """Returns the name of the first program that does a script's work, also behind a wrapper such as nice.

    Others can see that name, so it is never an argument that is not itself a program.
    """
    for words in _split(script):
        while os.path.basename(words[0]) in _WRAPPERS and (inner := _wrapped(words[1:], _Files(os.environ))):
            words = inner[0]
        name = os.path.basename(words[1] if words[0] == "exec" and words[1:] else words[0])
        if name not in _PREPARATIONS and _PLAIN_NAME.fullmatch(name):
            return name
    return None


def refuses_commands(shell: str) -> bool:
    """Returns whether a shell is one of the programs that keep a service account from logging in."""
    return os.path.basename(shell) in ("false", "nologin", "true")


def _waits(submitter: str, arguments: Sequence[str], environment: Mapping[str, str]) -> bool:
    if submitter == "sbatch" and "SBATCH_WAIT" in environment:
        return True
    scripts = [_read_script(argument, _Files(environment), is_program=False) for argument in arguments]
    with suppress(OSError):  # As in `bsub < FILE`. This fails for a pipe, and leaves a file's offset alone.
        scripts.append(os.fsdecode(os.pread(0, _BYTES_MAX, 0)))
    options = [
        *arguments,
        *(word for script in scripts for line in _DIRECTIVE.findall(script) for word in line.split()),
    ]
    return any(map(_WAITS[submitter].fullmatch, [*options, *map(" ".join, pairwise(options))]))


def _calls(words: Sequence[str], depth: int, files: _Files) -> Iterator[Sequence[str]]:
    """Yields a command, and the commands that it runs in turn."""
    yield words
    if depth:
        for command in dict.fromkeys(map(tuple, _inner_commands(words, files))):
            yield from _calls(command, depth - 1, files)


def _inner_commands(words: Sequence[str], files: _Files) -> list[Sequence[str]]:
    """Returns the commands that a command runs on this host."""
    program, arguments = os.path.basename(words[0]), words[1:]
    if launcher_named(program):
        return []
    if program in _WRAPPERS:
        return _wrapped(arguments, files)
    if program in SHELLS or program in (".", "source"):
        return _split(_shell_input(arguments, files))
    return _split(_read_script(words[0], files, is_program=True))


def _wrapped(arguments: Sequence[str], files: _Files) -> list[Sequence[str]]:
    """Returns the commands that a wrapper runs. Its options are unknown, so the first program among them counts."""
    for at, word in enumerate(arguments):
        if word in ("-c", "--command") and arguments[at + 1 :] and not arguments[at + 1][:1].isdecimal():
            return _split(arguments[at + 1])
        is_operand = not (word.startswith("-") or _ASSIGNMENT.match(word))
        is_user = at > 0 and arguments[at - 1] in ("-u", "--user")  # Some users are named like programs.
        if is_operand and not is_user and (launcher_named(os.path.basename(word)) or files.which(word)):
            return [arguments[at:]]
    return []


def _shell_input(arguments: Sequence[str], files: _Files) -> str:
    """Returns the text that a shell with these arguments runs."""
    options = list(takewhile(lambda word: word.startswith(("-", "+")), arguments))
    operands = arguments[len(options) :]
    if not operands:
        return ""
    if options and re.fullmatch(r"[-+][a-z]*[oO]", options[-1]):  # The next word is its value, as in `-o pipefail`.
        return _shell_input([*options[:-1], options[-1][:-1], *operands[1:]], files)
    if any(re.fullmatch(r"-[a-z]*c[a-z]*", option) for option in options):
        return operands[0]
    return _read_script(operands[0], files, is_program=False)


def _read_script(name: str, files: _Files, *, is_program: bool) -> str:
    """Returns the start of a file, once. A program is looked up in the PATH, and read only if it is a shell script."""
    if name in files.seen or len(files.seen) >= _FILES_MAX:
        return ""
    files.seen.add(name)
    path = files.which(name) if is_program else name
    if not path or not os.path.isfile(path):
        return ""
    if os.path.abspath(path).startswith(("/dev/fd/", "/dev/stdin", "/proc/")):  # Reading may move the shell's offset.
        return ""
    try:
        with open(path, "rb") as file:
            first = os.fsdecode(file.readline(200))
            is_script = first.startswith("#!") and not SHELLS.isdisjoint(re.split(r"[/\s]", first))
            if is_program and not is_script:
                return ""
            return first + os.fsdecode(file.read(_BYTES_MAX))
    except OSError:
        return ""


def _split(script: str) -> list[Sequence[str]]:
    """Splits a script into its simple commands, without their assignments and redirections."""
    commands: list[list[str]] = [[]]
    substituted: list[Sequence[str]] = []
    is_target, nesting, pipeline_start = False, 0, 0
    for token in _TOKEN.finditer(_HERE_DOCUMENT.sub(r"\2", script.replace("\0", ""))):
        if separator := token["separator"]:
            if separator == ")" and not nesting:  # These were the patterns of a `case`.
                del commands[pipeline_start:]
            nesting = max(0, nesting + separator.count("(") - separator.count(")"))
            pipeline_start = pipeline_start if separator == "|" else len(commands)
            commands.append([])
        elif raw := token["word"]:
            word = re.sub(_QUOTED, _unquoted, raw, flags=re.DOTALL)
            if "'" not in raw and (start := re.search(r"\$\(|`", word)):
                substituted += _split(word[start.end() :].partition(")")[0].replace("$(", ";").replace("`", ";"))
            if not is_target and (commands[-1] or not (word in _KEYWORDS or _ASSIGNMENT.match(word))):
                commands[-1].append(word)
        is_target = bool(token["redirection"])
    return [*filter(None, commands), *substituted]


def _unquoted(match: re.Match[str]) -> str:
    return match[0][1:].strip("\n") if match[0].startswith("\\") else match[0][1:-1]
