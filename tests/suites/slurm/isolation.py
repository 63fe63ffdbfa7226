"""Runs the suite in namespaces of its own, because Slurm listens on every address and starts jobs as root.

The network has only a loopback interface. Linux kills all the daemons and jobs when the suite ends.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.eventually import eventually

FREEZER = Path("/sys/fs/cgroup/freezer")
UNSHARE = ("unshare", "--net", "--uts", "--mount", "--cgroup", "--pid", "--fork", "--kill-child", "--mount-proc")
INIT = ("bash", "-c", '"$@"; exit $?', "init")
"""Process 1 must reap orphans, or Slurm would wait for the process group of a job that has ended."""
HAS_FREEZER = "LOCKD_TEST_OWN_FREEZER"
"""This variable is set inside the namespaces if their root cgroup is a freezer group that was made for them."""


def run_isolated(module: str, arguments: Sequence[str]) -> int:
    """Runs a Python module in the namespaces, and returns its exit code. Its temporary files are removed."""
    command = [*UNSHARE, *INIT, sys.executable, "-m", module, *arguments]
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # An exception lets the blocks below clean up.
    with tempfile.TemporaryDirectory(prefix="lockd-slurm-") as folder, _freezer_group() as group:
        if group:
            join = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(group)]
            command = [*join, "env", f"{HAS_FREEZER}=1", *command]
        return subprocess.run(command, env=os.environ | {"TMPDIR": folder}).returncode


def set_up_network() -> None:
    """Brings up the namespace's loopback interface. Slurm's name lookups need an address other than 127.0.0.1 on it."""
    assert not subprocess.check_output(["ip", "-oneline", "address"]), "this is not a new network namespace"
    socket.sethostname("localhost")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", "127.0.0.2/8", "dev", "lo"], check=True)


@contextlib.contextmanager
def mounted_freezer(folder: Path) -> Iterator[None]:
    """Mounts the namespaces' freezer group. It is thawed at the end, because a frozen process cannot be killed."""
    folder.mkdir(parents=True)
    subprocess.run(["mount", "-t", "cgroup", "-o", "freezer", "none", folder], check=True)
    try:
        yield
    finally:
        _thaw(folder)
        subprocess.run(["umount", "--lazy", folder], check=True)


@contextlib.contextmanager
def _freezer_group() -> Iterator[Path | None]:
    """Creates a group in the cgroup v1 freezer, or yields None if this machine has no writable one."""
    if not os.access(FREEZER / "cgroup.procs", os.W_OK):
        yield None
        return
    group = Path(tempfile.mkdtemp(prefix="lockd-slurm-", dir=FREEZER))

    def is_removed() -> bool:
        _thaw(group)
        for folder, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):  # Its processes are still exiting.
                os.rmdir(folder)
        return not group.exists()

    try:
        yield group
    finally:
        eventually(is_removed)


def _thaw(group: Path) -> None:
    for folder, _, _ in os.walk(group):
        with contextlib.suppress(OSError):  # Slurm has just removed it.
            Path(folder, "freezer.state").write_text("THAWED")
