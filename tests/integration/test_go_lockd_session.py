"""The Go lockd's sample session and its format of the cluster file work unchanged."""

import os
import subprocess
import sys

import pytest

from tests.support.cluster import GO_PEER_PORT_OFFSET, ROOT, running

pytestmark = pytest.mark.slow

SAMPLE = """\
>>> from lockd import LockdClient
>>> lockd_client = LockdClient()
>>> lockd_client.Lock("foo")
True
>>> lockd_client.IsLocked("foo")
True
>>> lockd_client.Unlock("foo")
True
"""


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_go_lockd_python_example_runs_unchanged(tmp_path, size):
    """The cluster file has the Go lockd's format. The address comes from the environment, because port 2080 may be in
    use.
    """
    session = tmp_path / "session.txt"
    session.write_text(SAMPLE)
    with running(tmp_path, size, form="go") as cluster:
        for id, node in cluster.nodes.items():
            line = cluster.wait_for_log(id, "serving")
            assert line["peers"] == (None if size == 1 else f"127.0.0.1:{node.port + GO_PEER_PORT_OFFSET}")
            run = subprocess.run(
                [sys.executable, "-m", "doctest", "-v", str(session)],
                env={**os.environ, "LOCKD_ENDPOINTS": cluster.nodes[id].endpoint},
                capture_output=True,
                text=True,
                cwd=ROOT,
            )
            assert run.returncode == 0, run.stdout + run.stderr
            assert run.stdout.count("Expecting:\n    True\nok") == 3


def test_migration_guide_contains_the_go_lockd_python_example():
    assert SAMPLE in (ROOT / "docs" / "clients/migrating.md").read_text()
