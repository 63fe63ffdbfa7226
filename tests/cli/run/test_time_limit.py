"""Tests `lockd run --time-limit`."""

import os
import signal

import pytest

from tests.cli.command import run
from tests.cli.running import ENDLESS, NOBODY, as_root
from tests.cli.shell import finish
from tests.support.eventually import eventually, sleep_in_real_time

pytestmark = pytest.mark.slow


def test_time_limit_counts_as_a_failed_attempt_and_exits_with_124(sh, lockd_client):
    code, _, stderr = sh.run(f"lockd run a --once v1 --time-limit 0.3 -c 'sleep 600; {ENDLESS}'")
    assert code == 124
    assert "sleep was stopped at its time limit of 0.3s, so a (key v1) is not recorded as done" in stderr
    assert not lockd_client.is_locked("a")
    assert sh.run("lockd run a --once v1 -c 'echo $LOCKD_ATTEMPT'") == (0, "2\n", "")


@pytest.mark.parametrize("script", [f'trap "" TERM; {ENDLESS}', "sleep 600 &"], ids=["ignores SIGTERM", "background"])
def test_time_limit_ends_all_the_work(sh, script):
    assert sh.run(f"lockd run a --time-limit 0.5 --grace 0.2 -c '{script}'")[0] == 124


def test_time_limit_does_not_count_the_wait_for_the_lock(sh, lockd_client):
    with lockd_client.lock("a"):
        process = sh.start("lockd run a --time-limit 2 -- true")
        eventually(lambda: lockd_client.get("a").waiters)
        sleep_in_real_time(2.1)
    assert finish(process) == (0, "", "")


@pytest.mark.linux
@pytest.mark.external
@as_root
def test_hung_pipeline_under_su_is_gone_before_the_next_holder_starts(sh, lockd_client):
    """Each process of the pipeline inherits a flock(2), which is free only once all of them are dead."""
    pipeline = '(trap "" TERM; echo started; sleep 600) | (trap "" TERM; cat)'
    (sh.folder / "job").write_text(f"exec 9> alive; flock 9; su -s /bin/sh nobody -c '{pipeline}'; echo finished")
    first = sh.start("lockd run a --time-limit 3 -- sh job")
    assert first.stdout.readline() == "started\n"
    assert sh.run("lockd run a -- flock --nonblock alive echo alone")[:2] == (0, "alone\n")
    assert finish(first)[:2] == (124, "")


@pytest.mark.linux
@pytest.mark.external
@as_root
def test_lock_is_kept_past_the_time_limit_for_work_that_cannot_be_killed(sh, lockd_client):
    work = f"setpriv --reuid={NOBODY} --clear-groups sh -c 'echo $$; exec sleep 600'"
    process = sh.start(f"exec setpriv --bounding-set=-kill lockd run a --time-limit 2 -- {work}")
    pid = int(process.stdout.readline())
    try:
        assert "cannot be killed and keeps running. a is held until it exits" in process.stderr.readline()
        assert lockd_client.is_locked("a")
    finally:
        os.kill(pid, signal.SIGKILL)
    assert finish(process)[0] == 124
    assert not lockd_client.is_locked("a")


def test_time_limit_of_zero_is_refused():
    result = run(None, "run", "a", "--time-limit", "0", "--", "true")
    assert result.exit_code == 65
    assert "--time-limit must be more than 0" in result.stderr
