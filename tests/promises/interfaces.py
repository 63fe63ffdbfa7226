"""What a release offers to programs, scripts and files, kept as small files; and what is broken of it today.

Each kind of interface has a name, a file in the release's folder, and sentences about what is broken.
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from tests.promises import command_line, distributions, protocols, python_api, settings
from tests.promises.released import RELEASES, ROOT, as_released
from tests.promises.running import PROGRAMS

CORRECTIONS = Path(__file__).with_name("corrections.txt")


def _printed(script: str, under: Sequence[str], *arguments: str) -> str:
    """What one of the scripts beside this file says of the code that it is started under."""
    command = [*under, sys.executable, str(Path(__file__).with_name(script)), *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def keep(commit: str, code: Path) -> None:
    """Writes the files of a release, whose code this is."""
    folder, under = RELEASES / commit, as_released(code)
    protocols.image(code, folder / "protocols.binpb.gz")
    (folder / "python.txt").write_text(_printed("surface.py", under))
    (folder / "commands.json").write_text(_printed("command_line.py", under))
    (folder / "distributions.json").write_text(json.dumps(distributions.described(code), indent=1) + "\n")
    (folder / "settings.json").write_text(_printed("settings.py", under, str(files_of(commit))))


def files_of(commit: str) -> Path:
    """Each a cluster.yml as it could be written for the release; together they have all fields."""
    return PROGRAMS / f"{commit}_settings"


def _json(commit: str, name: str) -> Any:
    return json.loads((RELEASES / commit / name).read_text())


@cache
def _todays_surface() -> str:
    return _printed("surface.py", [])


def _python(commit: str) -> Iterator[str]:
    return python_api.broken((RELEASES / commit / "python.txt").read_text(), _todays_surface())


def _protocols(commit: str) -> Iterator[str]:
    return protocols.broken(RELEASES / commit / "protocols.binpb.gz", ROOT / "lockd" / "proto")


def _commands(commit: str) -> Iterator[str]:
    released = _json(commit, "commands.json")
    return command_line.broken(released, command_line.described(released))


def _settings(commit: str) -> Iterator[str]:
    return settings.broken(_json(commit, "settings.json"), settings.described(files_of(commit)))


def _distributions(commit: str) -> Iterator[str]:
    return distributions.broken(_json(commit, "distributions.json"), distributions.described(ROOT))


INTERFACES: dict[str, Callable[[str], Iterator[str]]] = {
    "python": _python,
    "protocols": _protocols,
    "commands": _commands,
    "settings": _settings,
    "distributions": _distributions,
}


# ---- corrections


def corrections(commit: str, interface: str) -> set[str]:
    """The sentences about this release that are meant to be true."""
    lines = [line.split(" | ") for line in CORRECTIONS.read_text().splitlines() if line and not line.startswith("#")]
    return {sentence for release, kind, sentence, _ in lines if (release, kind) == (commit, interface)}


def compare(commit: str, interface: str) -> tuple[list[str], list[str]]:
    """What is broken and no correction, and corrections that correct nothing."""
    found, meant = set(INTERFACES[interface](commit)), corrections(commit, interface)
    return sorted(found - meant), sorted(meant - found)
