"""A workload in which three schedulers run one crontab, with faults of their own (see schedulers.py)."""

import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

from tests.suites.faults.workloads.host import ClientHost
from tests.suites.faults.workloads.schedulers import Trial
from tests.support.load import Workload
from tests.support.tally import Attempt, Hold, Tally

JOBS = 20
ROUND_S = 15.0


@asynccontextmanager
async def crontabs(host: ClientHost) -> AsyncIterator[Workload]:
    """Three schedulers run 20 jobs, of which some fail, hang or overlap, while their hosts crash and restart."""
    folder = Path(os.environ["XDG_STATE_HOME"], "crontabs")  # This is among the logs that a failed trial leaves.
    folder.mkdir(parents=True)

    def play(tally: Tally) -> None:
        seen = len(trial.ledger())
        trial.play(next(rounds))
        now = time.monotonic()
        # The holds are empty, because the jobs look for overlaps themselves.
        tally.holds += [
            Hold([name], int(token), now, now) for what, name, _, token in trial.ledger()[seen:] if what == "start"
        ]
        ends = {int(token) for what, _, _, token in trial.ledger()[seen:] if what == "end"}
        for run in client.runs():
            if run.token in ends:
                tally.attempts.append(Attempt(run.name, run.key, run.token, "succeeded" if run.succeeded else "failed"))
        tally.calls += len(tally.holds)

    with host.client() as client:
        trial = Trial(folder, client, os.environ, jobs=JOBS, seed=host.seed, ttl=host.ttl)
        rounds = trial.rounds()
        with closing(trial):
            yield Workload({"crontab": play}, interval_s=ROUND_S)
