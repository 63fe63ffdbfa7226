"""Checks a node's system calls against those that the Debian package's systemd unit allows, without running systemd."""

import re
import signal
import subprocess
import sys

import pytest

from lockd_client import LockdClient
from tests.conventions.sources import ROOT
from tests.support.eventually import eventually
from tests.support.ports import free_port, is_free
from tests.support.servers import serving

pytestmark = pytest.mark.needs("systemd")

UNIT = (ROOT / "packaging" / "debian" / "lockd.service").read_text()
CALL = re.compile(r"^\d+ +(\w+)\(", re.MULTILINE)
FAMILY = re.compile(r"\bsocket(?:pair)?\((AF_\w+)")
WRITABLE_CODE = re.compile(r"^.*(?:PROT_WRITE\|PROT_EXEC|mprotect\(.*PROT_EXEC|SHM_EXEC).*$", re.MULTILINE)
DENYING = """
import ctypes, os, sys
assert ctypes.CDLL(None).prctl(65, 1, 0, 0, 0) == 0, "PR_SET_MDWE needs Linux 6.3"
os.execvp(sys.argv[1], sys.argv[1:])
"""
"""Runs a command as MemoryDenyWriteExecute does. ctypes asks for such memory once, but can do without."""
ENDED = re.compile(r"\+\+\+ exited with 0 \+\+\+\n\Z")


def option(name: str) -> list[str]:
    (line,) = re.findall(rf"^{name}=(.*)$", UNIT, re.MULTILINE)
    return str(line).split()


def allowed(names: list[str]) -> set[str]:
    """Expands a list of system calls and of systemd's named groups into the set of calls."""
    calls = {name for name in names if not name.startswith("@")}
    for each in set(names) - calls:
        listed = subprocess.run(
            ["systemd-analyze", "syscall-filter", "--no-pager", each], check=True, capture_output=True, text=True
        )
        calls |= allowed(re.findall(r"^ +([@\w-]+)$", listed.stdout, re.MULTILINE))
    return calls


@pytest.fixture(scope="module")
def trace(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Provides the strace output of a node that starts, grants a lock, reloads its files and stops."""
    folder, port = tmp_path_factory.mktemp("traced"), free_port()
    trace = folder / "trace"
    node = [sys.executable, "-m", "lockd", "serve", "--listen", f"127.0.0.1:{port}", "--data-dir", str(folder / "data")]
    traced = [sys.executable, "-c", DENYING, "strace", "-D", "-f", "-q", "-o", str(trace), *node, "--http", "off"]
    with serving(traced, folder, lambda: not is_free(port)) as process, LockdClient(port=port) as client:
        with client.lock("demo"):
            process.send_signal(signal.SIGHUP)
        process.send_signal(signal.SIGTERM)
        eventually(lambda: ENDED.search(trace.read_text()))
    return trace.read_text()


def test_systemd_unit_allows_every_system_call_that_the_node_makes(trace: str) -> None:
    assert set(CALL.findall(trace)) - allowed([*option("SystemCallFilter"), "@default"]) == set()


def test_systemd_unit_allows_every_socket_family_that_the_node_uses(trace: str) -> None:
    families = set(FAMILY.findall(trace))
    assert families
    assert families <= set(option("RestrictAddressFamilies"))


def test_node_works_without_writable_and_executable_memory(trace: str) -> None:
    assert option("MemoryDenyWriteExecute") == ["yes"]
    assert len(WRITABLE_CODE.findall(trace)) <= 1  # The only attempt is that of ctypes.
