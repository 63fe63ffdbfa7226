"""Runs the part of `make suite NAME=upgrade-and-recovery` that is short enough for every change."""

from pathlib import Path

import pytest

from tests.integration.checks import check_holds
from tests.suites.upgrade_and_recovery.hosts import Hosts
from tests.suites.upgrade_and_recovery.procedures import replace_peer_secret, return_with_old_secret


@pytest.mark.long("runs a share of a long suite")
def test_replacing_the_peer_secret_keeps_locks_and_shuts_out_the_old_secret(tmp_path: Path) -> None:
    with Hosts(tmp_path) as hosts, hosts.client() as client:
        hosts.start()
        hosts.wait_until_healthy()
        token = client.try_lock("held", ttl=3600).token
        replace_peer_secret(hosts)
        return_with_old_secret(hosts)
        check_holds(hosts, {"held": token})
