"""Tests `lockd run` on a host whose /proc hides the processes of other users."""

import os
import shlex
import signal
import subprocess
from contextlib import suppress

import pytest

from lockd.supervision import hidden
from tests.cli.running import NOBODY, WITH_HIDEPID, as_root
from tests.cli.shell import finish

pytestmark = [pytest.mark.linux, pytest.mark.external, pytest.mark.slow, as_root]

AS_NOBODY = f"setpriv --reuid={NOBODY} --clear-groups"


@pytest.fixture
def start(sh):
    """Provides a function that runs a script, in which WORK is another user's process, and returns that process's ID.

    The script ends only once the work is hidden.
    """
    started = []

    def run(script, options=""):
        work = f"{AS_NOBODY} sh -c 'echo $$; exec sleep 600 >&-' > ready 2>&-"
        (sh.folder / "job").write_text(f"mkfifo ready\n{script.replace('WORK', work)} &\nhead -n 1 ready")
        process = sh.start(f"exec {shlex.join(WITH_HIDEPID)} lockd run a {options} -- sh job")
        started.append(int(process.stdout.readline()))
        return process, started[-1]

    yield run
    for pid in started:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize(
    "script",
    ["WORK", f"{AS_NOBODY} timeout 600 sh -c 'echo $$; exec sleep 600 >&-' > ready"],
    ids=["same group", "own group"],
)
def test_lock_is_kept_for_hidden_background_work(start, lockd_client, script):
    process, pid = start(script)
    assert "a is held until it exits" in process.stderr.readline()
    assert lockd_client.is_locked("a")
    os.kill(pid, signal.SIGKILL)
    assert finish(process)[0] == 0
    assert not lockd_client.is_locked("a")


def test_hidden_background_work_is_gone_before_a_break_is_confirmed(start, lockd_client):
    process, pid = start("WORK")
    process.stderr.readline()
    assert lockd_client.break_hold(lockd_client.holders("a")[0].token, reason="stuck", stop_within=10).confirmed
    assert not os.path.exists(f"/proc/{pid}")
    assert finish(process)[0] == 75


def test_hidden_daemon_does_not_keep_the_lock(start, lockd_client):
    process, pid = start("setsid WORK")
    assert finish(process)[0] == 0
    assert os.path.exists(f"/proc/{pid}")
    assert not lockd_client.is_locked("a")


def test_lock_is_released_once_background_work_has_become_a_hidden_daemon(sh, start, lockd_client):
    daemon = f"{AS_NOBODY} setsid sleep 600 >&- 2>&-"
    process, _ = start(f"sh -c 'echo $$ > ready; await end; exec {daemon}'")
    process.stderr.readline()
    (sh.folder / "end").touch()
    assert finish(process)[0] == 0
    assert not lockd_client.is_locked("a")


def test_hidden_process_in_another_session_is_not_reported_as_ended(start, lockd_client):
    """It may be a daemon, or work under sudo, whose parent was hidden too."""
    process, _ = start("sleep 600 & setsid WORK", "--time-limit 3")
    code, _, stderr = finish(process)
    assert code == 124, stderr
    assert "Some of its processes may still be running" in stderr
    assert lockd_client.is_locked("a")


def test_search_tries_every_id_if_the_ids_may_have_wrapped_around(monkeypatch):
    search = hidden.ChildSearch()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        files = {"/proc/sys/kernel/pid_max": f"{child.pid + 1}\n", "/proc/loadavg": f"0 0 0 1/1 {child.pid - 1}\n"}
        monkeypatch.setattr(hidden, "_read", lambda path: files.get(path, f"\nprocesses {1 << 40}\n"))
        assert any(child.pid in batch for batch in search.batches())
