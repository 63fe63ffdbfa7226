"""Hosts that run different releases agree on the key of each scheduled run, so the job still runs only once."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.released import as_released
from tests.compatibility.running import environment
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.long("runs an older release")

RELEASE = "f99b3903"
"""The commit of the first release with `--cron`."""

SCHEDULES = (
    ("--cron", "@yearly"),
    ("--cron", "30 2 * * mon-fri", "--timezone", "Europe/London"),
    ("--every", "1h"),
    ("--every", "1d", "--timezone", "Asia/Tokyo"),
)


def test_released_and_current_commands_skip_each_others_scheduled_runs(tmp_path: Path, code_of: Callable[[str], Path]):
    released: list[str] = as_released(code_of(RELEASE))
    current: list[str] = []
    with running(tmp_path, size=1) as cluster:

        def start(under: list[str], name: str, schedule: tuple[str, ...]) -> str:
            """Starts a job, and returns the key of its run, or an empty string if the run was skipped."""
            command = [*under, sys.executable, "-m", "lockd", "run", name, "--endpoint", *cluster.endpoints()]
            command += [*schedule, "--", "printenv", "LOCKD_RUN_KEY"]
            return subprocess.check_output(command, env=environment(cluster), text=True, timeout=TIMEOUT_S)

        def keys(name: str, schedule: tuple[str, ...]) -> list[str]:
            """Starts two jobs with both versions, in opposite orders, and returns the results of the four starts."""
            return [
                start(released, f"{name}/released first", schedule),
                start(current, f"{name}/released first", schedule),
                start(current, f"{name}/current first", schedule),
                start(released, f"{name}/current first", schedule),
            ]

        for number, schedule in enumerate(SCHEDULES):
            found = keys(f"job {number}", schedule)
            if len(set(found) - {""}) > 1:  # A period may have ended meanwhile, but that cannot happen twice.
                found = keys(f"job {number} again", schedule)
            assert found[0], schedule
            assert found == [found[0], "", found[0], ""], schedule
