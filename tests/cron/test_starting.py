"""Tests how a turn hands its lock to a run, and what it does if that fails.

The node and the client are real. The process of the run is a stand-in, which leaves its ticket for the test to examine.
"""

import asyncio
import os
import time
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from signal import SIGKILL, SIGTERM
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from lockd.cron.comment import parse_comment
from lockd.cron.crontab import CrontabJob
from lockd.cron.keeping import OutputKeeper
from lockd.cron.timetable import Due
from lockd.cron.turn import NOT_RUN, Services, Turn
from lockd_client import AsyncLockdClient, Mode, OutcomeUnknown, Unavailable
from lockd_client._schedules.cron import checked_cron
from lockd_client.aio_locks import AsyncLock
from lockd_client.clock import unix_time
from tests.support.eventually import TIMEOUT_S, async_eventually
from tests.support.node import running

pytestmark = pytest.mark.slow_but_first

DAY_S = 86_400
SUCCEEDS = (True, 0)
DIES_EARLY = (False, -SIGKILL)


class FakeProcess:
    """Stands in for a `lockd run` that exits at once, and records the signals that it is sent."""

    def __init__(self, request, status):
        self.request = request
        self.options = dict(argument.partition("=")[::2] for argument in request.arguments[2:])
        self.signals = []
        self._status = status

    def send_signal(self, number):
        self.signals.append(number)

    def wait(self):
        return self._status

    poll = wait


class Host:
    """Runs turns of the daily job `a`, which has just become due. It also serves as their spawner and their log."""

    has_lost_server = False

    def __init__(self, client):
        self.client = client
        self.fates = [SUCCEEDS]
        """For each run, this says whether its job starts, and how it exits."""
        self.runs = []
        self.lines = []
        now = int(unix_time())
        self.cron = time.strftime("%M %H * * *", time.gmtime(now))
        self.schedule = checked_cron(self.cron, "UTC")
        self.time = self.schedule.latest(now)
        self.key = self.time.key

    def start(self, options="", **arguments):
        comment = parse_comment(f"a {options}", self.cron, "UTC")
        self.job = CrontabJob(line=1, schedule=self.schedule, command="backup --all", **comment._asdict())
        connection: Any = SimpleNamespace(client=lambda: nullcontext(self.client), environment={})
        spawner: Any = self
        log: Any = self
        services = Services(
            connection, spawner, log, lambda *words: " ".join(("lockd", *words)), OutputKeeper(connection, log)
        )
        return Turn(Due(self.job, self.time), services, **arguments)

    def spawn(self, request, files):
        starts_job, status = self.fates.pop(0)
        if starts_job:
            os.write(files.link, f"started {self.key}\n".encode())
        self.runs.append(FakeProcess(request, status))
        return self.runs[-1]

    def say(self, text, name):
        self.lines.append(f"{name}: {text}")

    def lock_of_other_host(self):
        return self.client.run_lock("a", cron=self.cron, timezone="UTC", owner="ada")


@pytest.fixture(autouse=True)
def home_and_no_pauses(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", (0, 0))


@pytest.fixture
def host(lockd_async_client):
    return Host(lockd_async_client)


@asynccontextmanager
async def host_of_cluster_with(**limits):
    async with running(**limits) as node, AsyncLockdClient(f"127.0.0.1:{node.port}", timeout=TIMEOUT_S) as client:
        yield Host(client)


# ---- the wait


@pytest.mark.parametrize(("options", "code"), [("", 0), ("--wait 5", 0), ("--wait 0.5", NOT_RUN)])
async def test_turn_waits_for_a_reader_as_long_as_its_comment_says(host, lockd_server, options, code):
    async with host.client.lock("a", shared=True):
        turn = host.start(options)
        await asyncio.to_thread(lockd_server.until_waiting, "a")
        await lockd_server.advance_async(2)
        assert not host.runs
    assert await turn.task == code


@pytest.mark.slow
@pytest.mark.parametrize(("options", "outage"), [("", 20), ("--wait 1h", 90), ("--wait forever", 90)])
async def test_turn_waits_for_a_cluster_that_it_has_never_reached(host, lockd_server, monkeypatch, options, outage):
    monkeypatch.setattr("lockd_client._holds.periodic_hold.OUTAGE_S", 60)
    lockd_server.partition(host.client)
    turn = host.start(options)
    await lockd_server.advance_async(outage)
    assert not turn.task.done()
    await asyncio.to_thread(lockd_server.heal, host.client)
    await lockd_server.advance_async(10)
    assert await turn.task == 0


@pytest.mark.parametrize(("options", "advice"), [("", "--overlap"), ("--overlap", "must be set on all hosts")])
async def test_turn_that_is_blocked_by_an_earlier_run_names_it(host, options, advice):
    async with host.client.run_lock("a", "yesterday", owner="ada"):
        assert await host.start(f"--no-wait {options}").task == NOT_RUN
    (line,) = host.lines
    assert line.startswith(f"a: did not run {host.key}: the run yesterday by ada is still going")
    assert advice in line
    assert not host.runs


async def test_turn_is_skipped_while_another_host_runs_it_and_after_that_has_succeeded(host):
    async with host.lock_of_other_host():
        assert await host.start("--no-wait").task == NOT_RUN
    assert await host.start().task == NOT_RUN
    during, after = host.lines
    assert during.startswith(f"a: skipped {host.key}: ada has been running it")
    assert after.startswith(f"a: skipped {host.key}: ")
    assert not host.runs


async def test_extra_run_starts_under_its_own_key_although_the_scheduled_one_has_succeeded(host):
    async with host.lock_of_other_host():
        pass
    assert await host.start(extra_run="manual").task == 0
    assert [holder.key for holder in await host.client.holders("a")] == [f"{host.key}/manual"]


@pytest.mark.parametrize("is_queued", [False, True])
async def test_turn_whose_wait_is_ended_leaves_its_job_to_other_hosts(host, lockd_server, is_queued):
    async with host.client.lock("a"):
        turn = host.start()
        if is_queued:
            await asyncio.to_thread(lockd_server.until_waiting, "a")
        turn.end_wait()
        assert await turn.task == os.EX_TEMPFAIL
        await lockd_server.advance_async(0)
        assert not (await host.client.get("a")).waiters
    assert host.lines == [f"a: left {host.key} to the other hosts"]
    assert not turn.has_started


async def test_default_ttl_and_the_grace_period_are_fitted_to_the_clusters_limit():
    async with host_of_cluster_with(ttl_max_ms=100_000) as host:
        assert await host.start("--grace 60").task == 0
    assert float(host.runs[0].options["--ttl"]) == 100
    assert float(host.runs[0].options["--grace"]) == 50


async def test_turn_whose_own_ttl_exceeds_the_clusters_limit_is_logged_and_not_run():
    async with host_of_cluster_with(ttl_max_ms=100_000) as host:
        assert await host.start("--ttl 1h", extra_run="manual").task == os.EX_UNAVAILABLE
    assert host.lines[0].startswith(f"a: did not run {host.key}/manual: ")
    assert not host.runs


# ---- the run


@pytest.mark.parametrize(("status", "code"), [(0, 0), (3, 3), (-SIGKILL, 137)])
async def test_job_that_has_started_is_neither_repeated_nor_signalled_nor_unlocked(host, status, code):
    host.fates = [(True, status)]
    turn = host.start()
    assert await turn.task == code
    assert turn.has_started
    (run,) = host.runs
    assert not run.signals
    async with host.client.take_over(int(run.options["--take-over"])):
        (holder,) = await host.client.holders("a")
    assert holder.key == host.key
    assert holder.mode is Mode.EXCLUSIVE


@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        ("", "--reason=restore --no-retry"),
        ("--grace 5 --attempts 2 --reason why", "--grace=5.0 --reason=why"),
        ("--when-asked HUP --close", "--when-asked=SIGHUP --close --reason=restore --no-retry"),
    ],
)
async def test_run_gets_the_latest_command_and_the_options_of_its_comment(host, options, arguments):
    turn = host.start(f"--ttl 20 {options}")
    turn.update(replace(host.job, command="restore"))
    await turn.task
    (run,) = host.runs
    ticket = run.options["--take-over"]
    common = f"run a --command=restore --take-over={ticket} --ttl=20.0 --lock-delay=0.0 --forward-to=all"
    assert sorted(run.request.arguments) == sorted(f"{common} {arguments}".split())
    assert run.request.environment == {"SHELL": "/bin/sh"}


async def test_shutdown_during_the_handover_lets_the_run_start_and_passes_each_signal_on(host, monkeypatch):
    detach = AsyncLock.detach

    async def shut_down_at_second_try(lock, ttl):
        if host.runs:
            turn.end_wait()
            turn.send_signal(SIGTERM)
        return await detach(lock, ttl)

    monkeypatch.setattr(AsyncLock, "detach", shut_down_at_second_try)
    host.fates = [DIES_EARLY, SUCCEEDS]
    turn = host.start()
    assert await turn.task == 0
    turn.send_signal(SIGKILL)
    assert [run.signals for run in host.runs] == [[], [SIGTERM, SIGKILL]]


# ---- failed starts


@pytest.mark.parametrize("refusal", [None, False, Unavailable()], ids=["recorded", "not recorded", "cluster is down"])
async def test_failed_starts_use_up_no_attempts(host, monkeypatch, refusal):
    if refusal is not None:
        monkeypatch.setattr(host.client, "record_failure", AsyncMock(side_effect=[refusal] * 2))
    host.fates = [DIES_EARLY, DIES_EARLY, SUCCEEDS]
    assert await host.start("--attempts 1").task == 0
    assert host.lines[:2] == [f"a: could not start {host.key}, and tries again in 0s: lockd run was killed"] * 2


@pytest.mark.parametrize("are_responses_lost", [False, True])
async def test_failed_start_earns_no_attempt_after_another_host_has_used_the_last(
    host, monkeypatch, are_responses_lost
):
    record_failure = host.client.record_failure
    unlock = host.client.unlock

    def respond(result):
        if are_responses_lost:
            raise OutcomeUnknown
        return result

    async def record(token, cause):
        return respond(await record_failure(token, cause))

    async def unlock_and_fail_elsewhere(ticket):
        result = await unlock(ticket)
        other = host.lock_of_other_host()
        await other.acquire()
        await other.release(succeeded=False)
        return respond(result)

    monkeypatch.setattr(host.client, "record_failure", record)
    monkeypatch.setattr(host.client, "unlock", unlock_and_fail_elsewhere)
    host.fates = [DIES_EARLY, SUCCEEDS]
    assert await host.start("--attempts 1").task == NOT_RUN
    assert host.lines[-1].startswith(f"a: skipped {host.key}: ")


async def test_failed_start_is_not_tried_again_once_the_next_run_is_due(host, monkeypatch):
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", (1, 0))
    monkeypatch.setattr("lockd.cron.turn.unix_time", lambda: host.time.moment + DAY_S - 1)
    host.fates = [DIES_EARLY, SUCCEEDS]
    assert await host.start().task == os.EX_TEMPFAIL
    assert host.lines == [f"a: did not run {host.key}: lockd run was killed"]


async def test_turn_pauses_without_its_lock_before_it_tries_again_and_a_shutdown_ends_that_pause(host, monkeypatch):
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", (3600,))
    monkeypatch.setattr(AsyncLock, "detach", AsyncMock(side_effect=Unavailable))
    turn = host.start()
    await async_eventually(lambda: host.lines)
    assert not await host.client.is_locked("a")
    turn.end_wait()
    assert await asyncio.wait_for(turn.task, TIMEOUT_S) == os.EX_TEMPFAIL
    assert host.lines[1:] == [f"a: left {host.key} to the other hosts"]
