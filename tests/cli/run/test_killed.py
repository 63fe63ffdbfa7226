"""Tests that on Linux, the whole command dies with a `lockd run` that is killed."""

import os
import signal
import sys

import psutil
import pytest

from lockd_client import LockdClient
from tests.cli.shell import Shell, finish
from tests.support.eventually import eventually
from tests.support.processes import has_ended, kill_all

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux has subreapers")]

WORK = "sh -c 'echo $$ > $0.new; mv $0.new $0; exec sleep 600'"
"""This command writes its process ID to the file that its argument names, and then keeps running."""

DESCENDANTS = {
    "grandchild": f"{WORK} grandchild &",
    "other-group": f"env -i timeout 600 {WORK} other-group &",
    "orphan": f"(env -i timeout 600 {WORK} orphan &)",
    "other-session": f"setsid --wait {WORK} other-session &",
}


def worker(sh: Shell, name: str) -> psutil.Process:
    eventually((sh.folder / name).exists)
    return psutil.Process(int((sh.folder / name).read_text()))


@pytest.mark.parametrize("kill", [os.killpg, pytest.param(os.kill, marks=pytest.mark.slow)], ids=["job", "process"])
def test_killing_run_kills_all_descendants_but_daemons_before_the_lock_expires(
    sh: Shell, lockd_client: LockdClient, kill
) -> None:
    lines = [f"setsid --fork {WORK} daemon >&- 2>&-", *DESCENDANTS.values(), "wait"]
    (sh.folder / "job").write_text("\n".join(lines))
    process = sh.start("exec env lockd run a -- sh job")
    daemon, workers = worker(sh, "daemon"), [worker(sh, name) for name in DESCENDANTS]
    try:
        (watchdog,) = [each for each in psutil.Process(process.pid).children() if "watchdog" in each.name()]
        eventually(lambda: daemon.parent() == watchdog)
        assert "lockd" not in " ".join([watchdog.name(), *watchdog.cmdline()]), "pkill -f lockd would kill it too"
        kill(process.pid, signal.SIGKILL)
        eventually(lambda: all(has_ended(each) for each in [*workers, watchdog]))
        assert lockd_client.is_locked("a")
        assert not has_ended(daemon)
    finally:
        kill_all([daemon, *workers])


def test_the_command_can_signal_lockd_run_through_its_parent(sh: Shell) -> None:
    script = 'trap "echo forwarded; exit 3" USR1; kill -USR1 $PPID; while :; do sleep 0.05; done'
    assert sh.run(f"lockd run a -- sh -c '{script}'")[:2] == (3, "forwarded\n")


def test_if_the_watchdog_is_killed_the_command_dies_and_the_lock_is_released(
    sh: Shell, lockd_client: LockdClient
) -> None:
    process = sh.start(f"exec lockd run a -- {WORK} command")
    os.kill(worker(sh, "command").ppid(), signal.SIGKILL)
    code, _, stderr = finish(process)
    assert (code, stderr.endswith("the watchdog of sh was killed, so sh was killed too\n")) == (137, True)
    assert not lockd_client.is_locked("a")
