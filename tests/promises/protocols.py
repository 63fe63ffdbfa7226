"""What of a release's .proto files is gone or other today, as buf finds it."""

import json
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
"""By file, buf's category of rules, and whom it concerns. Names matter to programs alone."""

FOUND = 100
"""buf's exit code where something is broken."""


def image(code: Path, file: Path) -> None:
    """Keeps the .proto files of this code in one file."""
    _buf(code / "lockd" / "proto", "build", "--exclude-source-info", "-o", str(file.resolve()))


def broken(released: Path, today: Path) -> Iterator[str]:
    """released: an image. today: a folder with .proto files."""
    found = {
        category: list(map(json.loads, _buf(today, "breaking", "--against", str(released.resolve()), rules=category)))
        for category in ("FILE", "WIRE")
    }
    for file, (category, whom) in FILES.items():
        for each in found[category]:
            if Path(each.get("path", "")).name == file:
                yield f"{file}: {each['message']} This concerns {whom}."
    yield from (each["message"] for each in found["FILE"] if "path" not in each)  # a file is gone


def _buf(folder: Path, command: str, *arguments: str, rules: str = "FILE") -> list[str]:
    """Its lines about the .proto files of the folder. It is told its configuration, so that it looks for none."""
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
