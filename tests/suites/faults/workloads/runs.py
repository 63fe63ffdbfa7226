"""A workload in which several callers need the same work to succeed once."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

from lockd_client import AlreadyDone
from tests.suites.faults.workloads.host import ClientHost, recorded
from tests.support.eventually import sleep_in_real_time
from tests.support.load import Workload
from tests.support.tally import Attempt, Tally

BUILD = "build"
TURNS_PER_KEY = 5


def current_key(host: ClientHost, ahead: int = 0) -> str:
    """Returns the key that all hosts want at this time, or a later one."""
    return str(int(time.monotonic() / (TURNS_PER_KEY * host.work_s)) + ahead)


@asynccontextmanager
async def runs(host: ClientHost) -> AsyncIterator[Workload]:
    """Callers do work that must succeed only once for each key. Half of their attempts fail."""
    rng = Random(f"{host.seed}/{host.index}")

    def build(tally: Tally) -> None:
        key, asked = current_key(host, ahead=-rng.choice((0, 0, 0, 20))), time.monotonic()
        lock = client.run_lock(BUILD, key, ttl=host.ttl)
        try:
            lock.acquire()
        except AlreadyDone as done:
            tally.attempts.append(Attempt(BUILD, key, done.record.token, "skipped"))
            return
        with recorded(tally, [BUILD], lock.token, asked, lambda: lock.owned):
            sleep_in_real_time(host.work_s)
        succeeds = rng.random() < 0.5
        attempt = Attempt(BUILD, key, lock.token, "unknown" if succeeds else "failed")
        tally.attempts.append(attempt)
        lock.release(succeeded=succeeds)
        if succeeds:
            tally.attempts[-1] = attempt._replace(outcome="succeeded")

    with host.client() as client:
        yield Workload({"run once": build}, interval_s=2 * host.work_s)
