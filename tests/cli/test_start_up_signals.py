"""Tests signals that arrive while a command starts, before it has installed its own handlers."""

import subprocess
import sys

import pytest

from tests.support.eventually import TIMEOUT_S

AS_PROCESS_1 = ("unshare", "--map-root-user", "--pid", "--fork")

SIGNAL_BEFORE_THE_DAEMON = """
import os, signal, sys
import lockd.cli, lockd.daemon.node

def serve(*_):
    os.kill(os.getpid(), signal.SIGHUP)
    os.kill(os.getpid(), signal.SIGTERM)
    sys.exit("SIGTERM was ignored")

lockd.daemon.node.serve = serve
lockd.cli.main(["serve", "--persistence", "memory"])
"""

SIGNAL_DURING_THE_IMPORTS = """
import os, signal, sys
sys.addaudithook(lambda event, details: event == "import" and details[0] == "click" and os.kill(1, signal.SIGTERM))
assert os.getpid() == 1
import lockd.cli
"""


def run(*command: str) -> int:
    return subprocess.run(command, timeout=TIMEOUT_S).returncode


@pytest.mark.slow
def test_starting_node_survives_sighup_and_exits_cleanly_on_sigterm() -> None:
    assert run(sys.executable, "-c", SIGNAL_BEFORE_THE_DAEMON) == 0


@pytest.mark.linux
@pytest.mark.external
def test_sigterm_ends_any_command_that_starts_as_process_1() -> None:
    if run(*AS_PROCESS_1, "true"):
        pytest.skip("this user cannot create namespaces")
    assert run(*AS_PROCESS_1, sys.executable, "-c", SIGNAL_DURING_THE_IMPORTS) == 143
