"""Uses buf to find breaking changes between a release's .proto files and today's."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

FILES = {
    "event.proto": ("FILE", "programs that speak gRPC"),
    "handover.proto": ("FILE", "programs that speak gRPC"),
    "lockapi.proto": ("FILE", "programs that speak gRPC"),
    "lockd.proto": ("FILE", "programs that speak gRPC"),
    "log.proto": ("WIRE", "nodes that read what was stored"),
    "peers.proto": ("WIRE", "nodes of both versions in one cluster"),
}
"""For each file, buf's category of rules and who is affected by a break. Names matter only in the public protocols."""

FOUND = 100
"""The exit code with which buf reports breaking changes."""


def image(code: Path, file: Path) -> None:
    """Compiles the .proto files of a checkout into one buf image."""
    _buf(code / "lockd" / "proto", "build", "--exclude-source-info", "-o", str(file.resolve()))


def broken(released: Path, today: Path) -> Iterator[str]:
    """Yields a sentence for each breaking change between the image `released` and the .proto files in the folder
    `today`. Its subject is the field, if there is one, so that a step in the changelog does not excuse the whole file.
    """
    found = {
        category: list(map(json.loads, _buf(today, "breaking", "--against", str(released.resolve()), rules=category)))
        for category in ("FILE", "WIRE")
    }
    for file, (category, whom) in FILES.items():
        for each in found[category]:
            if Path(each.get("path", "")).name == file:
                subject = " ".join([file, *re.findall(r'with name "(\w+)"', each["message"])[:1]])
                yield f"`{subject}`: {each['message']} This concerns {whom}."
    yield from (f"A `.proto` file is gone: {each['message']}" for each in found["FILE"] if "path" not in each)


def _buf(folder: Path, command: str, *arguments: str, rules: str = "FILE") -> list[str]:
    """Runs buf in a folder and returns its output lines. The configuration is passed inline, so that buf searches for
    none.
    """
    config = json.dumps({"version": "v2", "breaking": {"use": [rules]}})
    more = ["--error-format", "json"] if command == "breaking" else []
    ended = subprocess.run(
        [str(Path(sys.executable).with_name("buf")), command, *arguments, "--config", config, *more],
        cwd=folder,
        capture_output=True,
        text=True,
    )
    assert ended.returncode in (0, FOUND), ended.stderr
    return ended.stdout.splitlines()
