"""Simulates a year of cron on three hosts, with the client's periods and the real state machine."""

import heapq
import itertools
import random
from collections import Counter, defaultdict
from datetime import datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from lockd.machine.apply import apply
from lockd.machine.commands import Batch, Once
from lockd.machine.outcomes import Done, Granted, Queued
from lockd_client._schedules.periods import DAY_S, HOUR_S, Schedule
from tests.machine.driver import Machine, barrier, lock, request, unlock
from tests.support.tiers import mostly_long

SKEWS_S = (-60, 0, 60)
TTL_S = 300
PERIODS = {"hourly": HOUR_S, "six-hourly": 6 * HOUR_S, "midnight": DAY_S, "nightly": DAY_S}


def due_jobs(local):
    """Yields the jobs that a naive cron starts at this local time, each with a label for the run that is meant."""
    if local.minute == 0:
        yield "hourly", local.isoformat()
        if local.hour % 6 == 0:
            yield "six-hourly", (local.date(), local.hour)
        if local.hour == 0:
            yield "midnight", local.date()
    elif local.hour == 1:  # 01:30 comes twice on one night in autumn.
        yield "nightly", local.date()


class Hosts:
    """Runs jobs against one state machine. A quarter of the first and second attempts fail or lose their host."""

    def __init__(self, zone, start):
        self.zone, self.start, self.now = zone, start, start
        self.state, self.random = Machine().state, random.Random(1)
        self.agenda, self.order, self.waiting = [], itertools.count(), {}
        self.successes, self.endings = defaultdict(Counter), Counter[str]()

    def at(self, moment, action):
        heapq.heappush(self.agenda, (moment, next(self.order), action))

    def run(self):
        while self.agenda:
            self.now, _, action = heapq.heappop(self.agenda)
            action()

    def start_job(self, name, label, own_time):
        length = PERIODS[name]
        key, end = Schedule(length, self.zone).period_at(own_time)
        once = Once(key, keep_ms=1000 * max(DAY_S, 2 * length), period_ms=1000 * length)
        command = lock(name, req=self.request(), once=once, ttl_ms=1000 * TTL_S, wait_ms=1000 * (end - own_time))
        self.waiting[command.call] = name, label
        self.send(command)

    def finish_job(self, name, label, grant):
        ending = "success"
        if grant.run.attempts < len(SKEWS_S) and self.random.random() < 0.25:
            ending = self.random.choice(["failure", "crash"])
        self.endings[ending] += 1
        self.successes[name][label] += ending == "success"
        if ending == "crash":
            self.at(self.now + TTL_S, partial(self.send, barrier()))
        else:
            self.send(replace(unlock(grant.token, req=self.request()), succeeded=ending == "success"))

    def request(self):
        return request(not_after_ms=1000 * (self.now - self.start + 60))

    def send(self, command):
        batch = Batch(epoch=1, stamp_ms=1000 * (self.now - self.start), wall_ms=1000 * self.now, commands=(command,))
        for answer in apply(self.state, batch, 1).answers:
            if answer.call not in self.waiting or isinstance(answer.outcome, Queued):
                continue
            name, label = self.waiting.pop(answer.call)
            if isinstance(answer.outcome, Granted):  # Some jobs end before the next host starts, and some after.
                self.at(self.now + self.random.randint(1, 150), partial(self.finish_job, name, label, answer.outcome))
            else:
                assert isinstance(answer.outcome, Done)
                assert self.successes[name][label] == 1
        self.state.take_changes()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("month", "day", "days"),
    mostly_long([(2, 25, 20), (10, 22, 20), (1, 1, 365)], in_gate=2),
    ids=["spring", "autumn", "year"],
)
def test_cron_job_succeeds_once_per_period_despite_clock_skew_failures_and_daylight_saving(month, day, days):
    zone = ZoneInfo("America/New_York")
    start = datetime(2026, month, day, tzinfo=zone)
    first = int(start.timestamp())
    end = int((start + timedelta(days=days)).timestamp())
    hosts = Hosts(zone, first - HOUR_S)
    for own_time in range(first, end, HOUR_S // 2):
        for (name, label), skew in itertools.product(due_jobs(datetime.fromtimestamp(own_time, zone)), SKEWS_S):
            hosts.at(own_time - skew, partial(hosts.start_job, name, label, own_time))
    hosts.run()
    assert {name: Counter(runs.values()) for name, runs in hosts.successes.items()} == {
        "hourly": {1: (end - first) // HOUR_S},
        "six-hourly": {1: 4 * days},
        "midnight": {1: days},
        "nightly": {1: days},
    }
    assert min(hosts.endings["failure"], hosts.endings["crash"]) > 2 * days
    assert not hosts.waiting
    assert len(hosts.state.runs) < 40
    assert list(hosts.state.invariants()) == []
