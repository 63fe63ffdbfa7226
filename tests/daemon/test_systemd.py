"""Tests the notifications that a node sends to systemd, using a socket that stands in for systemd's."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lockd.daemon.systemd import SystemdNotifier
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

pytestmark = [pytest.mark.slow, pytest.mark.linux]


class Manager:
    """Stands in for systemd. `environment` holds the variables that systemd would give the unit."""

    def __init__(self, folder: Path, watchdog_s: float = 0.3) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(folder / "notify"))
        self.socket.settimeout(TIMEOUT_S)
        self.environment = {"NOTIFY_SOCKET": str(folder / "notify"), "WATCHDOG_USEC": str(int(watchdog_s * 1e6))}

    def hear(self, *expected: str) -> list[str]:
        """Returns the notifications received up to the last of the given ones, which must arrive in this order."""
        heard: list[str] = []
        for each in expected:
            while each not in (said := self.socket.recv(4096).decode()):
                heard.append(said)
            heard.append(said)
        return heard


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[Manager]:
    found = Manager(tmp_path)
    with found.socket:
        yield found


def test_node_sends_ready_watchdog_and_stopping_notifications(manager: Manager, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "lockd", "serve", "--listen", f"127.0.0.1:{free_port()}", "--http", "off"]
    command += ["--data-dir", str(tmp_path / "data")]
    with subprocess.Popen(command, env={**os.environ, **manager.environment}, stderr=subprocess.DEVNULL) as node:
        try:
            manager.hear("READY=1", "STATUS=serving", "WATCHDOG=1", "WATCHDOG=1")
            node.terminate()
            manager.hear("STOPPING=1")
            assert node.wait(TIMEOUT_S) == 0
        finally:
            node.kill()


def test_unready_node_reports_the_reason_and_pings_the_watchdog(manager: Manager) -> None:
    wrong = {"leader": "no leader that it can reach", "disk": ""}
    supervisor = SystemdNotifier(manager.environment, lambda: {"disk": ""}, lambda: wrong)
    for second in range(3):
        supervisor.poll(float(second))
    assert manager.hear("leader", "WATCHDOG=1", "WATCHDOG=1")[0] == "WATCHDOG=1"
    wrong["leader"] = ""
    supervisor.poll(3.0)
    assert manager.hear("READY=1", "STATUS=serving") == ["WATCHDOG=1", "READY=1", "STATUS=serving"]


def test_node_that_waits_for_a_grace_period_counts_as_started_and_reports_the_wait(manager: Manager) -> None:
    supervisor = SystemdNotifier(manager.environment, lambda: {"disk": ""}, lambda: {"leader": "none"})
    supervisor.poll(0.0, grace="restored")
    assert manager.hear("STATUS") == ["WATCHDOG=1", "READY=1", "STATUS=restored"]


def test_hung_disk_stops_watchdog_pings(manager: Manager) -> None:
    wrong = {"disk": "a write has not ended for 61 s"}
    supervisor = SystemdNotifier(manager.environment, lambda: wrong, lambda: wrong)
    supervisor.poll(0.0)
    assert manager.hear("STATUS") == ["STATUS=disk: a write has not ended for 61 s"]


def test_closed_notify_socket_raises_no_error(manager: Manager) -> None:
    manager.socket.close()
    SystemdNotifier(manager.environment, dict, dict).poll(0.0)


def test_watchdog_for_another_pid_is_not_pinged(manager: Manager) -> None:
    environment = {**manager.environment, "WATCHDOG_PID": "1"}
    SystemdNotifier(environment, dict, dict).poll(0.0)
    assert manager.hear("STATUS") == ["READY=1", "STATUS=serving"]
