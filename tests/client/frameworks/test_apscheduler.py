"""Runs the APScheduler example of docs/jobs/schedules.md on three simulated hosts."""

from functools import partial
from typing import Any

import pytest
from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED

from lockd.testing import InProcessLockd
from tests.support.eventually import eventually
from tests.support.examples import examples

HOSTS = 3


@pytest.mark.slow
def test_apscheduler_example_runs_its_job_once_per_period_across_three_schedulers(lockd_server: InProcessLockd) -> None:
    """The schedulers fire every real second, but lockd's clock moves only when the test advances it."""
    example, _ = examples("jobs/schedules.md", "In Python")
    example = example.replace("db1,db2,db3", lockd_server.endpoint).replace("hour=4", 'second="*"')
    example = example.replace("0 4 * * *", "* * * * *")
    assert "db1" not in example
    reports: list[str] = []
    calls: list[list[Any]] = [[] for _ in range(HOSTS)]
    hosts: list[dict[str, Any]] = [{"write_report": lambda: reports.append("written")} for _ in calls]

    def have_all_called(count: int) -> bool:
        return all(len(events) >= count for events in calls)

    try:
        for host, events in zip(hosts, calls, strict=True):
            exec(example, host)
            host["scheduler"].add_listener(events.append, EVENT_JOB_EXECUTED | EVENT_JOB_ERROR)
        for expected in (1, 2):
            eventually(partial(have_all_called, max(map(len, calls)) + 2))
            assert len(reports) == expected
            if expected == 1:
                lockd_server.advance(60)
    finally:
        for host in hosts:
            host["scheduler"].shutdown()
            host["client"].close()
    assert not [event.exception for events in calls for event in events if event.exception]
