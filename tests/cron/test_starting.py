"""Tests how a turn hands its lock to a run, and what it does if that fails. The cluster and the run are stand-ins."""

import asyncio
import os
from concurrent.futures import Future
from contextlib import nullcontext
from dataclasses import replace
from signal import SIGKILL, SIGTERM
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from lockd.cron.comment import parse_comment
from lockd.cron.crontab import CrontabJob
from lockd.cron.timetable import Due
from lockd.cron.turn import NOT_RUN, Services, Turn
from lockd_client import OutcomeUnknown, Unavailable, Unsupported
from lockd_client._rpc.runs import record_of, refusal_by
from lockd_client._schedules.cron import checked_cron
from lockd_client.proto import lockd_pb2
from tests.cron.hosts import KEY
from tests.cron.schedulers import unix

TOKEN = 7
TICKET = 8
SUCCEEDS = (True, 0)
DIES_EARLY = (False, -SIGKILL)


def done(result):
    future: Future[Any] = Future()
    future.set_result(result)
    return future


class Host:
    """Runs turns of the job `a`. `fates` says of each run whether its job starts, and how it exits."""

    def __init__(self):
        self.fates = [SUCCEEDS]
        self.runs = []
        self.lines = []
        self.now = unix(KEY)
        self.lock = Mock(key=KEY, token=TOKEN, ttl=20, acquire=AsyncMock(), release=AsyncMock())
        self.lock.detach = AsyncMock(return_value=TICKET)
        self.client = SimpleNamespace(record_failure=AsyncMock(), unlock=AsyncMock())
        self.client._lock = Mock(return_value=self.lock)
        self.spawner = Mock(has_lost_server=False)

    def start(self, options="", command="backup --all", **arguments):
        schedule = checked_cron("0 4 * * *", "UTC")
        comment = parse_comment(f"a {options}", "0 4 * * *", "UTC")
        self.job = CrontabJob(line=1, schedule=schedule, command=command, **comment._asdict())
        connection = Mock(client=lambda: nullcontext(self.client), environment={})
        log = Mock(say=lambda text, name: self.lines.append(f"{name}: {text}"))
        due = Due(self.job, schedule.latest(int(unix(KEY))))
        return Turn(due, Services(connection, self.spawner, log, str), **arguments)

    def start_run(self, _name, _key, request, *_):
        has_started, status = self.fates.pop(0)
        self.runs.append(Mock(request=request, started=done(has_started), ended=done(status)))
        return self.runs[-1]

    @property
    def specs(self):
        return [call.args[0] for call in self.client._lock.call_args_list]


@pytest.fixture
def host(monkeypatch, tmp_path):
    host = Host()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("lockd.cron.turn.JobRun", host.start_run)
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", (0, 0))
    monkeypatch.setattr("lockd.cron.turn.unix_time", lambda: host.now)
    return host


# ---- the wait


@pytest.mark.parametrize(
    ("options", "blocking", "timeout", "outlasts_outages"),
    [("", True, -1, False), ("--no-wait", False, -1, False), ("--wait 0.5", True, 0.5, True)],
)
async def test_turn_waits_as_its_comment_says_even_for_a_cluster_that_it_has_never_reached(
    host, options, blocking, timeout, outlasts_outages
):
    assert await host.start(options).task == 0
    host.lock.acquire.assert_awaited_once_with(blocking=blocking, timeout=timeout)
    assert host.specs[0].outlasts_outages == outlasts_outages
    assert not host.specs[0].needs_contact


@pytest.mark.parametrize(("options", "may_change"), [("", True), ("--ttl 1h", False)])
async def test_lock_is_exclusive_and_only_a_default_ttl_may_be_fitted_to_the_cluster(host, options, may_change):
    await host.start(options).task
    assert host.specs[0].names == (("a", False),)
    assert host.specs[0].run.has_default_ttl == may_change
    assert host.client._lock.call_args.kwargs["independent"]


@pytest.mark.parametrize(
    ("keys", "options", "line"),
    [
        ([], "", f"did not run {KEY}: the wait for its lock has ended"),
        ([""], "", f"did not run {KEY}: ada has held its lock"),
        (["yesterday"], "", "the run yesterday by ada is still going. To start the job anyway, add --overlap"),
        (["yesterday"], "--overlap", "must be set on all hosts"),
        (["yesterday", KEY], "--overlap", f"skipped {KEY}: ada has been running it"),
    ],
)
async def test_turn_that_does_not_get_its_lock_says_whether_another_host_runs_it(host, keys, options, line):
    host.lock.acquire.return_value = False
    host.client.holders = AsyncMock(return_value=[Mock(key=key, owner="ada", age=5) for key in keys])
    assert await host.start(options).task == NOT_RUN
    assert line in host.lines[0]
    assert not host.runs


@pytest.mark.parametrize(
    ("error", "code", "verb"),
    [
        (Unavailable(), os.EX_UNAVAILABLE, "did not run"),
        (refusal_by(record_of(lockd_pb2.Run(succeeded=True), 0)), NOT_RUN, "skipped"),
    ],
)
async def test_refused_turn_is_logged(host, error, code, verb):
    host.lock.acquire.side_effect = error
    assert await host.start(extra_run="manual").task == code
    assert host.lines[0].startswith(f"a: {verb} {KEY}/manual: ")
    assert host.specs[0].run.extra_run == "manual"


@pytest.mark.parametrize("is_queued", [False, True])
async def test_turn_whose_wait_is_ended_leaves_its_job_to_other_hosts(host, is_queued):
    async def wait(**_):
        if is_queued:
            turn.end_wait()
        await asyncio.sleep(0)
        return True

    host.lock.acquire = wait
    turn = host.start()
    if not is_queued:
        turn.end_wait()
    assert await turn.task == os.EX_TEMPFAIL
    assert host.lines == [f"a: left {KEY} to the other hosts"]
    assert not turn.has_started


# ---- the run


@pytest.mark.parametrize(("status", "code"), [(0, 0), (3, 3), (-SIGKILL, 137)])
async def test_job_that_has_started_is_neither_repeated_nor_signalled_nor_unlocked(host, status, code):
    host.fates = [(True, status)]
    turn = host.start()
    assert await turn.task == code
    assert turn.has_started
    assert not host.lines
    host.runs[0].send_signal.assert_not_called()
    host.client.unlock.assert_not_called()


@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        ("", "--reason=restore --no-retry"),
        ("--grace 5 --attempts 2 --reason why", "--grace=5.0 --reason=why"),
        ("--grace 60 --when-asked HUP --close", "--grace=10.0 --when-asked=SIGHUP --close --reason=restore --no-retry"),
    ],
)
async def test_run_gets_the_ticket_the_latest_command_and_options_that_fit_the_granted_ttl(host, options, arguments):
    turn = host.start(options)
    turn.update(replace(host.job, command="restore"))
    await turn.task
    common = f"run a --command=restore --take-over={TICKET} --ttl=20 --lock-delay=0.0 --forward-to=all"
    assert sorted(host.runs[0].request.arguments) == sorted(f"{common} {arguments}".split())
    assert host.runs[0].request.environment == {"SHELL": "/bin/sh"}


async def test_shutdown_during_the_handover_lets_the_run_start_and_passes_each_signal_on(host):
    async def detach(_ttl):
        if host.runs:
            turn.end_wait()
            turn.send_signal(SIGTERM)
        return TICKET

    host.fates = [DIES_EARLY, SUCCEEDS]
    host.lock.detach = detach
    turn = host.start()
    assert await turn.task == 0
    turn.send_signal(SIGKILL)
    assert [call.args[0] for call in host.runs[1].send_signal.call_args_list] == [SIGTERM, SIGKILL]


@pytest.mark.parametrize(
    ("response", "limits"),
    [(True, [2, 2, 2]), (OutcomeUnknown(), [2, 2, 2]), (False, [2, 3, 4]), (Unsupported(), [2, 3, 4])],
)
async def test_failed_start_earns_another_attempt_only_if_the_cluster_has_certainly_counted_it(host, response, limits):
    host.fates = [DIES_EARLY, DIES_EARLY, SUCCEEDS]
    host.client.record_failure.side_effect = [response] * 2
    host.client.unlock.side_effect = Unavailable
    assert await host.start("--attempts 2").task == 0
    assert [spec.run.attempts for spec in host.specs] == limits
    assert host.lines == [f"a: could not start {KEY}, and tries again in 0s: lockd run was killed"] * 2
    host.client.record_failure.assert_awaited_with(TICKET, "not_started")
    host.client.unlock.assert_awaited_with(TICKET)


async def test_failed_start_is_not_tried_again_once_the_next_run_is_due(host, monkeypatch):
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", (1, 0))
    host.now += 86_399
    host.fates = [DIES_EARLY, SUCCEEDS]
    assert await host.start().task == os.EX_TEMPFAIL
    assert host.lines == [f"a: did not run {KEY}: lockd run was killed"]


async def test_turn_pauses_before_it_tries_again_and_a_shutdown_ends_that_pause(host, monkeypatch):
    monkeypatch.setattr("lockd.cron.turn.RETRY_DELAYS_S", (3600,))
    host.lock.detach.side_effect = Unavailable
    turn = host.start()
    await asyncio.sleep(0)
    turn.end_wait()
    await asyncio.sleep(0)
    assert turn.task.result() == os.EX_TEMPFAIL
    assert host.lines[1:] == [f"a: left {KEY} to the other hosts"]
    host.client.record_failure.assert_awaited_once_with(TOKEN, "not_started")
    host.lock.release.assert_awaited_once()
