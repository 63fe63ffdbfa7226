"""Simulates cron jobs on three hosts that reboot, with the client's requests and the real state machine.

It covers the days around each change of the clocks. `make suite NAME=cron-year` simulates the whole year.
"""

import heapq
import itertools
import os
import random
import sys
from bisect import bisect_left, bisect_right
from collections import Counter
from datetime import datetime
from functools import partial

import pytest
from msgspec.structs import replace

from lockd.cron.crontab import parse
from lockd.cron.timetable import Due, Timetable
from lockd.machine import jobs
from lockd.machine.apply import apply
from lockd.machine.commands import Batch, Once, Schedule
from lockd.machine.outcomes import Done, Granted, Queued
from lockd_client._schedules import run_spec
from lockd_client.proto import lockd_pb2
from tests.machine.driver import Machine, barrier, lock, request, unlock
from tests.suites.cron_year.debian_cron import starts

HOUR_S, DAY_S = 3600, 86_400
SKEWS_S = (-60, 0, 60)
EXPRESSIONS = (
    *("@hourly", "@daily", "@weekly", "@monthly", "0 4 * * 1-5", "30 1 * * *", "15 2 * * *", "45 1,2 * * *"),
    *("30 23 * * *", "0,30 0 * * sun", "*/20 0-2 * * 0", "*/30 22,23 * * sat", "10 */6 * * *", "0 9-17/4 * * mon-fri"),
    *("0 6 1,15 * *", "0 0 31 * *", "0 12 13 * 5", "0 3 */2 * 0", "5 0 1 jan,apr,jul,oct *", "0 2 * * 7"),
)
CLOCK_CHANGES = {
    "Europe/London": ("2026-03-29", "2026-10-25"),
    "Australia/Lord_Howe": ("2026-04-05", "2026-10-04"),
    "America/Santiago": ("2026-04-05", "2026-09-06"),
}
WHOLE_YEAR = bool(os.environ.get("WHOLE_YEAR"))


def unix(day):
    return int(datetime.fromisoformat(f"{day}T00:00Z").timestamp())


def spans():
    for zone, days in CLOCK_CHANGES.items():
        if WHOLE_YEAR:
            yield zone, "2026-01-01", 365
        else:
            yield from ((zone, day, 6) for day in days)


class Simulation:
    """Runs the jobs of one zone. A run is identified by its expression and by its time according to the oracle."""

    def __init__(self, zone, first, last, monkeypatch):
        self.first, self.last, self.now, self.own_time = first, last, first - HOUR_S, 0
        self.state, self.random = Machine().state, random.Random(f"{zone} {first}")
        self.agenda, self.order, self.waiting = [], itertools.count(), {}
        self.local_times = {each: dict(starts(each, zone, first, last + HOUR_S)) for each in EXPRESSIONS}
        self.times = {each: list(moments) for each, moments in self.local_times.items()}
        self.specs = {
            each: run_spec.RunSpec(None, every=None, cron=each, timezone=zone, keep=None, attempts=None)
            for each in EXPRESSIONS
        }
        self.attended, self.successes, self.seen = set(), Counter[tuple[str, int]](), Counter[str]()
        monkeypatch.setattr(run_spec, "unix_time", lambda: self.own_time)
        monkeypatch.setattr(run_spec, "now", lambda: self.now)

    def at(self, moment, action):
        heapq.heappush(self.agenda, (moment, next(self.order), action))

    def outages(self):
        """Yields the times at which a host goes down and boots again, by its own clock."""
        booted = self.first
        while (down := booted + self.random.randint(HOUR_S, 3 * DAY_S)) < self.last:
            booted = min(self.last, down + self.random.randint(60, 3 * DAY_S // 2))
            yield down, booted

    def add_host(self, skew):
        """Starts each job within five seconds of its times, and at boot if the host has missed one.

        Some jobs get an extra start that is too early to count for the coming time.
        """
        outages = list(self.outages())
        edges = [edge for outage in outages for edge in outage]
        for name, times in self.times.items():
            for moment in times:
                if moment < self.last and bisect_right(edges, moment) % 2 == 0:
                    self.attended.add((name, moment))
                    own_time = moment + self.random.randint(-5, 5)
                    self.at(own_time - skew, partial(self.start_job, name, own_time))
                    if moment > times[0] and self.random.random() < 0.05:
                        self.seen["too early"] += 1
                        self.at(moment - 6 - skew, partial(self.start_job, name, moment - 6))
            for down, booted in outages:
                if bisect_left(times, down) < bisect_left(times, booted):
                    self.seen["catch-up"] += 1
                    self.at(booted - skew, partial(self.start_job, name, booted))

    def run(self):
        while self.agenda:
            self.now, _, action = heapq.heappop(self.agenda)
            action()

    def start_job(self, name, own_time):
        spec, message, self.own_time = self.specs[name], lockd_pb2.LockRequest(), own_time
        spec.write(message, spec.current_run())
        once = Once(message.key, message.keep_ms)
        command = lock(name, req=self.request(), once=once, ttl_ms=1000 * HOUR_S, wait_ms=message.due_in_ms)
        schedule = Schedule(message.schedule, message.due_in_ms, message.due_unix_ms, message.allowance_ms)
        # This is the only run that the host may make: any later one would be more than five seconds early.
        number = bisect_right(self.times[name], own_time + 5) - 1
        assert message.key[:16] == self.local_times[name][self.times[name][number]].isoformat(timespec="minutes")
        self.waiting[command.call] = name, number
        self.send(replace(command, schedule=schedule))

    def finish_job(self, name, number, grant):
        self.send(barrier())
        times = self.times[name]
        is_overdue = self.state.scalars.clock_ms > jobs.overdue_ms(self.state, self.state.jobs[name])
        if (name, times[number]) in self.attended and number and self.successes[name, times[number - 1]]:
            assert not is_overdue, (name, times[number])
        self.seen["overdue after a missed run"] += is_overdue
        self.successes[name, times[number]] += 1
        self.send(replace(unlock(grant.token, req=self.request()), succeeded=True))

    def request(self):
        return request(not_after_ms=1000 * (self.now - self.first + HOUR_S + 60))

    def send(self, command):
        stamp_ms = 1000 * (self.now - self.first + HOUR_S)
        batch = Batch(epoch=1, stamp_ms=stamp_ms, wall_ms=1000 * self.now, commands=(command,))
        for answer in apply(self.state, batch, 1).answers:
            if answer.call not in self.waiting or isinstance(answer.outcome, Queued):
                continue
            name, number = self.waiting.pop(answer.call)
            if isinstance(answer.outcome, Granted):  # Some jobs end before the next host starts, and some after.
                self.at(self.now + self.random.randint(1, 150), partial(self.finish_job, name, number, answer.outcome))
            elif isinstance(answer.outcome, Done):
                assert self.successes[name, self.times[name][number]] == 1
            else:  # Only a host that starts just before the next run can run out of time.
                assert self.times[name][number + 1] - self.now <= max(SKEWS_S)
        self.state.take_changes()


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.parametrize(("zone", "day", "days"), list(spans()))
def test_each_scheduled_time_succeeds_once_despite_skew_reboots_and_clock_changes(zone, day, days, monkeypatch):
    first = unix(day) - (0 if WHOLE_YEAR else days // 2 * DAY_S)
    simulation = Simulation(zone, first, first + days * DAY_S, monkeypatch)
    for skew in SKEWS_S:
        simulation.add_host(skew)
    simulation.run()
    assert set(simulation.successes.values()) == {1}
    assert simulation.attended <= simulation.successes.keys()
    assert len(simulation.attended) > 25 * days
    assert min(simulation.seen["catch-up"], simulation.seen["too early"]) > days
    assert simulation.seen["overdue after a missed run"] or not WHOLE_YEAR  # Sometimes all hosts are down.
    assert not simulation.waiting
    assert list(simulation.state.invariants()) == []
    sys.stdout.write(f"{zone}: {len(simulation.successes)} runs in {days} days, with {dict(simulation.seen)}\n")


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.parametrize(("zone", "day", "days"), list(spans()))
def test_lockd_cron_starts_each_job_when_debians_cron_would(zone, day, days):
    first = unix(day) - (0 if WHOLE_YEAR else days // 2 * DAY_S)
    last, expressions = first + days * DAY_S, (*EXPRESSIONS, "*/7 * * * *")
    lines = [f"CRON_TZ={zone}", *(f"# lockd: '{each}'\n{each} true" for each in expressions)]
    timetable, started = Timetable(catch_up=0), {each: list[tuple[int, datetime]]() for each in expressions}
    list(timetable.replace(parse("\n".join(lines).encode()).jobs, first - 1))
    for moment in range(first, last, 60):
        for due in timetable.advance(moment):
            assert isinstance(due, Due), due
            started[due.job.name].append((moment, due.time.local))
    assert started == {each: list(starts(each, zone, first, last)) for each in expressions}
    sys.stdout.write(f"{zone}: {sum(map(len, started.values()))} starts in {days} days\n")
