"""The releases that promises are kept to: a folder each in releases/, named after its commit, and its code from git."""

import compileall
import io
import os
import subprocess
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = Path(__file__).with_name("releases")

CODE = ("lockd", "pyclient", "pyproject.toml")

SUPERSEDED = {"c82624f": "ba8620c"}
"""Maps a release to a later one with the same store format, machine version and protocols.

Running the code of both would test the same thing twice. The stored data and the interfaces of a superseded release
are still tested.
"""


class NoHistory(Exception):
    """This checkout does not have the commit."""


def releases() -> list[str]:
    """Their commits, in the order of their names."""
    return sorted(folder.name for folder in RELEASES.iterdir() if folder.is_dir())


def distinct_releases() -> list[str]:
    """Return the releases whose code the slow tests run: all but the superseded ones."""
    return [commit for commit in releases() if commit not in SUPERSEDED]


def unpack_code(commit: str, folder: Path) -> Path:
    """Puts the code of the daemon and the client, as they were, into the folder. Raises NoHistory."""
    compileall.compile_dir(unpack(commit, folder, *CODE), quiet=1)  # once, and not by each process that runs it
    return folder


def unpack(commit: str, folder: Path, *paths: str) -> Path:
    """paths: as git takes them."""
    try:
        archive = subprocess.run(
            ["git", "archive", "--format=tar", commit, *paths], cwd=ROOT, capture_output=True, check=True
        )
    except (subprocess.CalledProcessError, FileNotFoundError) as error:
        told = error.stderr.decode(errors="replace") if isinstance(error, subprocess.CalledProcessError) else error
        raise NoHistory(
            f"git has no commit {commit} here, whose code this test runs. `git fetch --unshallow` brings the history "
            f"of a shallow clone. ({str(told).strip()})"
        ) from error
    folder.mkdir(parents=True, exist_ok=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        extract(tar, folder)
    return folder


def extract(tar: tarfile.TarFile, folder: Path) -> None:
    """Newer Pythons warn unless a filter is named. Debian 12's has no filters."""
    tar.extraction_filter = getattr(tarfile, "data_filter", None)
    tar.extractall(folder)


def as_released(code: Path) -> list[str]:
    """What a Python command is started under so that it imports this code, and today's nowhere. It becomes it."""
    path = os.pathsep.join([str(code), str(code / "pyclient")])
    return ["env", "PYTHONSAFEPATH=1", "PYTHONDONTWRITEBYTECODE=1", f"PYTHONPATH={path}"]
