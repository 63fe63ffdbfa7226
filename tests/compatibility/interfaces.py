"""Records what a release offers to programs, scripts and configuration files, and finds what breaks it.

Each kind of interface has a recording in releases/, and a function that yields a sentence for each break.
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path

from tests.compatibility import command_line, distributions, protocols, python_api, settings
from tests.compatibility.recording import Recording
from tests.compatibility.released import NEWEST, RELEASES, ROOT, as_released, releases
from tests.compatibility.running import program_of

CORRECTIONS = Path(__file__).with_name("corrections.txt")

COMMANDS = RELEASES / "commands.json"
"""This file describes the newest release's command line, which includes that of every earlier one."""

PYTHON = Recording(RELEASES / "python.txt", python_api.entries)
SETTINGS = Recording(RELEASES / "settings.txt")


def _printed(script: str, under: Sequence[str], *arguments: str) -> str:
    """Returns the output of a script in this folder. The wrapper `under` selects the code that it describes."""
    command = [*under, sys.executable, str(Path(__file__).with_name(script)), *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def keep(commit: str, code: Path) -> None:
    """Records the interfaces of a release, whose code is in the folder `code`."""
    folder, under = RELEASES / commit, as_released(code)
    PYTHON.add(commit, _printed("surface.py", under).splitlines(), releases())
    SETTINGS.add(commit, _printed("settings.py", under, str(files_of(commit))).splitlines(), releases())
    if commit == NEWEST:
        COMMANDS.write_text(_printed("command_line.py", under))
    protocols.image(code, folder / "protocols.binpb.gz")
    # This comes last, because releases() takes it as proof that the rest is recorded.
    (folder / "distributions.json").write_text(json.dumps(distributions.described(code), indent=1) + "\n")


def files_of(commit: str) -> Path:
    """Returns the folder of cluster files that were written for a release. Together they set every field."""
    return program_of(commit, "settings")


def settings_of(commit: str) -> settings.Settings:
    """Returns the settings that a release derived from its cluster files."""
    return settings.from_lines(SETTINGS.lines_of(commit))


@cache
def _todays_surface() -> str:
    return _printed("surface.py", [], "--imports")


def _python(commit: str) -> Iterator[str]:
    return python_api.broken("\n".join(PYTHON.lines_of(commit)), _todays_surface())


def _protocols(commit: str) -> Iterator[str]:
    return protocols.broken(RELEASES / commit / "protocols.binpb.gz", ROOT / "lockd" / "proto")


def _commands(_commit: str) -> Iterator[str]:
    released = json.loads(COMMANDS.read_text())
    return command_line.broken(released, command_line.described(released))


def _settings(commit: str) -> Iterator[str]:
    return settings.broken(settings_of(commit), settings.described(files_of(commit)))


def _distributions(commit: str) -> Iterator[str]:
    released = json.loads((RELEASES / commit / "distributions.json").read_text())
    return distributions.broken(released, distributions.described(ROOT))


INTERFACES: dict[str, Callable[[str], Iterator[str]]] = {
    "python": _python,
    "protocols": _protocols,
    "commands": _commands,
    "settings": _settings,
    "distributions": _distributions,
}


# ---- corrections


def corrections(commit: str, interface: str) -> set[str]:
    """Returns the breaks of this release's interface that corrections.txt lists as intended."""
    lines = [line.split(" | ") for line in CORRECTIONS.read_text().splitlines() if line and not line.startswith("#")]
    return {sentence for release, kind, sentence, _ in lines if (release, kind) == (commit, interface)}


def compare(commit: str, interface: str) -> tuple[list[str], list[str]]:
    """Returns the breaks that are not listed as corrections, and the corrections that match no break."""
    found, meant = set(INTERFACES[interface](commit)), corrections(commit, interface)
    return sorted(found - meant), sorted(meant - found)
