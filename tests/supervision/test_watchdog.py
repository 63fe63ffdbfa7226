"""Tests that the watchdog ends a command by itself if its supervisor cannot."""

import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from tests.support.eventually import eventually
from tests.support.processes import has_ended

pytestmark = [pytest.mark.linux, pytest.mark.slow]

SUPERVISOR = """
import sys
from lockd.supervision.child import Child

# The work has a session of its own, so no signal to the command's process group reaches it.
child = Child(["sh", "-c", "trap '' TERM HUP; setsid --wait sh -c 'echo $$; exec sleep 3600'"])
child.enforce(lambda: 3600, 0)
child.start({})
for line in sys.stdin:
    child.enforce(lambda: float(line), 0)  # This only tells the watchdog how many seconds are left.
"""


@pytest.mark.parametrize("fault", ["hangs", "dies"])
def test_watchdog_kills_work_that_ignores_sigterm_if_the_supervisor_fails(fault):
    command = [sys.executable, "-c", SUPERVISOR]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as supervisor:
        assert supervisor.stdin is not None
        assert supervisor.stdout is not None
        work = psutil.Process(int(supervisor.stdout.readline()))
        try:
            if fault == "hangs":
                supervisor.stdin.write(b"0.01\n")
                supervisor.stdin.flush()
            else:
                supervisor.kill()
            eventually(lambda: has_ended(work))
            if fault == "hangs":
                assert supervisor.poll() is None
        finally:
            with suppress(psutil.NoSuchProcess):
                work.kill()
