"""Runs each scenario of kernel_faults.py in a network namespace of its own. They mostly wait, so they run together."""

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from tests.integration.kernel_faults import SCENARIOS
from tests.support import forking
from tests.support.cluster import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.external,
    pytest.mark.linux,
    pytest.mark.skipif(not (shutil.which("ip") and shutil.which("nft")), reason="needs iproute2 and nftables"),
]

MODULE = "tests.integration.kernel_faults"

Check = Callable[[str], None]


@pytest.fixture(scope="module")
def check() -> Iterator[Check]:
    """Starts all scenarios, and yields a function that waits for one of them and asserts that it has passed."""
    processes: dict[str, subprocess.Popen[str]] = {}

    def has_passed(name: str) -> None:
        output, _ = processes[name].communicate()
        assert processes[name].returncode == 0, output

    with ExitStack() as stack:
        for name in SCENARIOS:
            command = [sys.executable, "-m", MODULE, name]
            process = forking.start(
                command, [MODULE], cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
            )
            processes[name] = stack.enter_context(process)
            stack.callback(process.kill)
        yield has_passed


def test_http_and_redis_ports_close_the_connections_of_a_vanished_host_and_withdraw_its_request(check: Check) -> None:
    check("vanished_client")


def test_workflow_service_closes_the_connections_of_a_vanished_host(check: Check) -> None:
    check("vanished_client_of_a_service")


def test_single_file_client_gets_its_lock_after_a_firewall_forgets_its_connection(check: Check) -> None:
    check("forgotten_connection")


def test_peers_exchange_large_frames_and_snapshots_through_an_mtu_black_hole(check: Check) -> None:
    check("peers_in_a_black_hole")


def test_client_takes_a_lock_through_an_mtu_black_hole(check: Check) -> None:
    check("clients_in_a_black_hole")
