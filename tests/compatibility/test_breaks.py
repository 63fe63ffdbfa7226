"""Checks that breaking a lock works if the holder, the operator or one of the nodes has machine version 8."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.compatibility.released import as_released
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.long("runs an older release")

RELEASE = "fbe5396d"
LOCKD = [sys.executable, "-m", "lockd"]


@contextmanager
def holding(cluster: Cluster, under: list[str]) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """Starts `lockd run` with an endless command, and yields its process and its token."""
    command = [*under, *LOCKD, "run", "a", "--ttl", "15s", "--", "sh", "-c", "echo $LOCKD_FENCE; exec cat"]
    (environment,) = cluster.client_environments(1)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as job:
        assert job.stdout is not None
        yield job, job.stdout.readline().decode().strip()


@pytest.mark.parametrize(("old", "confirmed"), [("holder", True), ("operator", False), ("node", False)])
def test_break_ends_the_hold_and_its_command_if_one_party_is_older(
    old: str, confirmed: bool, tmp_path: Path, code_of: Callable[[str], Path]
):
    """An older holder stops at its next renewal. An older operator or node ends the hold at once."""

    def under(party: str) -> list[str]:
        return as_released(code_of(RELEASE)) if party == old else []

    with Cluster(tmp_path, under=lambda id: under("node") if id == 3 else []) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        with holding(cluster, under("holder")) as (job, token), cluster.client() as client:
            command = [*under("operator"), *LOCKD, "break", "a", "--token", token, "--reason", "stuck", "-y", "-ojson"]
            (environment,) = cluster.client_environments(1)
            answer = json.loads(subprocess.check_output(command, env=environment, timeout=TIMEOUT_S))
            assert (answer.get("confirmed", False), client.is_locked("a")) == (confirmed, False)
            assert job.wait(TIMEOUT_S) == 75
