"""Runs the programs that were written for a release, with its code or with today's."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.compatibility.released import COMMITS
from tests.support.cluster import Cluster

PROGRAMS = Path(__file__).with_name("programs")
KINDS = ("client", "commands")
"""Each release has a program that uses its Python clients, and one that uses its commands."""

PROGRAM_TIMEOUT_S = 300.0  # Only a program that hangs takes this long.


def program_of(commit: str, name: str) -> Path:
    """Returns a release's file or folder in programs/. A release that has none of its own uses its predecessor's."""
    newest_first = reversed(COMMITS[: COMMITS.index(commit) + 1])
    candidates = (PROGRAMS / f"{release}_{name}" for release in newest_first)
    return next(path for path in candidates if path.exists())


@contextmanager
def node(folder: Path, under: list[str]) -> Iterator[Cluster]:
    with Cluster(folder, 1, tls="none", under=lambda _: under) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


def environment(cluster: Cluster) -> dict[str, str]:
    """Returns an environment for client programs that has none of the user's lockd settings."""
    return {**cluster.environment(), "LOCKD_CONFIG": os.devnull}


def run(commit: str, kind: str, cluster: Cluster, under: list[str], *options: str) -> str:
    """Runs one of a release's programs against the cluster, and returns the path of the code that it imported."""
    pki = cluster.secured.folder
    arguments = [cluster.nodes[1].endpoint, str(pki / "ca.crt"), str(pki / "admin.token"), *options]
    ended = subprocess.run(
        [*under, sys.executable, "-W", "error", str(program_of(commit, f"{kind}.py")), *arguments],
        capture_output=True,
        text=True,
        env=environment(cluster),
        timeout=PROGRAM_TIMEOUT_S,
    )
    assert ended.returncode == 0, f"a program written for {commit} fails:\n{ended.stdout}{ended.stderr}"
    return ended.stdout.split()[-1]
