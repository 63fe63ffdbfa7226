"""Asks the cluster for its scheduled jobs, through a `lockd runs jobs` process."""

import json
import os
import subprocess
from typing import Any

from lockd.cron.commands import Lockd
from lockd_client import PeriodicJob, RunRecord


class ClusterError(Exception):
    """The cluster's jobs could not be fetched. `code` is the exit code of `lockd` for that."""

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message)
        self.message = message
        self.code = code


def fetch_jobs(lockd: Lockd, names: list[str]) -> list[PeriodicJob]:
    """Returns those of the named jobs that the cluster knows, and maybe others. Raises ClusterError if it cannot."""
    prefix = os.path.commonprefix(names)  # noqa: RUF071  # lock names are not paths
    command = [*lockd.command("runs", "jobs"), "--json", "--", prefix]
    try:
        done = subprocess.run(
            command, env=lockd.environment(), stdin=subprocess.DEVNULL, capture_output=True, start_new_session=True
        )
    except OSError as error:
        raise ClusterError(str(error), os.EX_IOERR) from error
    if done.returncode:
        raise ClusterError(done.stderr.decode(errors="replace").strip().removeprefix("lockd: "), done.returncode)
    try:
        return [_job_of(each) for each in json.loads(done.stdout)["jobs"]]
    except (ValueError, KeyError) as error:
        raise ClusterError(f"`lockd runs jobs` printed something unexpected: {error!r}", os.EX_SOFTWARE) from error


def _job_of(values: dict[str, Any]) -> PeriodicJob:
    """Rebuilds a job from JSON. It ignores unknown fields, because lockd may be upgraded while the scheduler runs."""
    for name in ("last_attempt", "last_success"):
        if values[name]:
            values[name] = RunRecord(**{field: values[name][field] for field in RunRecord.__dataclass_fields__})
    return PeriodicJob(**{field: values[field] for field in PeriodicJob.__dataclass_fields__})
