"""Runs the programs in programs/, with a release's code or with today's."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster import Cluster

PROGRAMS = Path(__file__).with_name("programs")
KINDS = ("client", "commands")
"""One program uses the Python clients, and one uses the commands."""

PROGRAM_TIMEOUT_S = 300.0  # Only a program that hangs takes this long.


@contextmanager
def node(folder: Path, under: list[str]) -> Iterator[Cluster]:
    with Cluster(folder, 1, tls="none", under=lambda _: under) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


def environment(cluster: Cluster) -> dict[str, str]:
    """Returns an environment for client programs that has none of the user's lockd settings."""
    return {**cluster.environment(), "LOCKD_CONFIG": os.devnull}


def run(kind: str, cluster: Cluster, under: list[str]) -> list[str]:
    """Runs a program against the cluster.

    It returns the path of the code that the program imported, followed by the client's names that it did not use.
    """
    pki = cluster.secured.folder
    arguments = [cluster.nodes[1].endpoint, str(pki / "ca.crt"), str(pki / "admin.token")]
    ended = subprocess.run(
        [*under, sys.executable, "-W", "error", str(PROGRAMS / f"{kind}.py"), *arguments],
        capture_output=True,
        text=True,
        env=environment(cluster),
        timeout=PROGRAM_TIMEOUT_S,
    )
    assert ended.returncode == 0, f"programs/{kind}.py fails:\n{ended.stdout}{ended.stderr}"
    return ended.stdout.splitlines()
