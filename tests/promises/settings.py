"""What a node makes of a cluster.yml; and what of that is other today than in a release.

    python settings.py FOLDER

prints it for each file in the folder, by the lockd on PYTHONPATH, and imports nothing else of the tests.
"""

import dataclasses
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest.mock import patch

from click.testing import CliRunner

from lockd.cli import main
from lockd.config import Flags, load

LEFT_OUT = ("warnings", "peer_secret", "sha256")
"""Messages, and what is made anew each time."""

MEMORY_BYTES = 25_276_125_184
"""A default follows from the machine's memory. So all releases are asked, on any machine, as if it had this much."""

ALONE = "no file"

Settings = Mapping[str, Mapping[str, Any]]


def described(files: Path) -> Settings:
    """By file, each setting by its place. Paths in it begin with FOLDER."""
    found = {}
    memory = patch.object(sys.modules[load.__module__], "memory_bytes", lambda: MEMORY_BYTES, create=True)
    with memory, tempfile.TemporaryDirectory() as name:
        folder = Path(name).resolve()
        environment = {"HOME": str(folder)}
        found[ALONE] = _leaves(load(Flags(), environment), folder)
        for file in sorted(files.iterdir()):
            cluster = Path(shutil.copy(file, folder))
            if "\ntls:" in cluster.read_text():
                made = CliRunner().invoke(main, ["certs", "init", "--cluster", str(cluster)])
                assert made.exit_code == 0, made.output
            found[file.name] = _leaves(load(Flags(cluster=cluster, id=1), environment), folder)
    return found


def _leaves(config: object, folder: Path) -> Mapping[str, Any]:
    return {place: str(value).replace(str(folder), "FOLDER") for place, value in _places(config, "")}


def _places(value: Any, place: str) -> Iterator[tuple[str, Any]]:
    if dataclasses.is_dataclass(value):
        for each in dataclasses.fields(value):
            if each.name not in LEFT_OUT:
                yield from _places(getattr(value, each.name), f"{place}.{each.name}".lstrip("."))
    elif isinstance(value, tuple) and value:
        for number, each in enumerate(value):
            yield from _places(each, f"{place}[{number}]")
    else:
        yield place, value


def broken(released: Settings, today: Settings) -> Iterator[str]:
    """Of what the released lockd made of its files."""
    for file, settings in released.items():
        for place, value in settings.items():
            now = today[file].get(place)
            if now != value:
                yield f"{file}: {place} is {now}, not {value}: a node with the same file does something else"


if __name__ == "__main__":
    print(json.dumps(described(Path(sys.argv[1])), indent=1))  # noqa: T201  # what it is for
