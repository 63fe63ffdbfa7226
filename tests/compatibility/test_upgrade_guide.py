"""Pastes the upgrade guide's commands for holding the machine version into a shell, beside a released node."""

import subprocess

import pytest

from lockd.machine.versions import LIMIT_VARIABLE
from tests.compatibility.released import NEWEST, as_released
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S
from tests.support.examples import blocks

pytestmark = pytest.mark.external

LOCAL_SSH = 'ssh() { sh -c "$(echo "$2" | sed s,/etc/default/lockd,$1,)"; }\n'
"""This shell function runs the remote command here, with a file named after the host in place of its settings."""


def hold_version(cluster: Cluster) -> None:
    """Runs the guide's commands in the cluster's folder."""
    (script,) = [each for each in blocks("operations/upgrading.md", "", "sh step=hold") if LIMIT_VARIABLE in each]
    subprocess.run(["sh", "-c", LOCAL_SSH + script], cwd=cluster.folder, check=True)


def test_upgrade_guide_keeps_a_rollback_possible(code_of, tmp_path):
    released = as_released(code_of(NEWEST))
    wrapper = list(released)
    with running(tmp_path, 1, under=lambda _: wrapper) as cluster, cluster.client(timeout=TIMEOUT_S) as client:
        token = client.try_lock("kept", ttl=0).token
        in_force = client.status().version_in_force
        hold_version(cluster)
        settings = tmp_path / "root@db1"
        for code in ([], released):
            cluster.stop(1)
            wrapper[:] = ["env", settings.read_text().strip(), *code]
            cluster.start(1)
            cluster.wait_until_healthy()
            assert [holder.token for holder in client.holders("kept")] == [token]
            assert client.status().version_in_force == in_force
