"""Tests `run_once()` with a key or a period, and `run_lock()`, against an in-process node."""

import asyncio
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from lockd_client import (
    AlreadyDone,
    AttemptsExhausted,
    HoldBusy,
    InvalidArgument,
    LockdClient,
    LockLost,
    LockTimeout,
    NotOwned,
    SuccessNotRecorded,
    Unavailable,
    clock,
    current_run,
)
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import examples

DAY_S = 86_400


@pytest.fixture
def pool(lockd_server):
    with ThreadPoolExecutor() as pool:
        yield pool
        lockd_server.close()  # This ends the calls of a failed test.


@pytest.fixture
def monday(lockd_server, monkeypatch):
    """Sets the clients' time of day to one second after the start of Monday, 1 January 2024, in UTC."""
    monkeypatch.setattr(clock, "_unix_offset", 1_704_067_201 - clock.now())


@pytest.mark.slow
def test_run_once_runs_a_function_until_it_succeeds_once_for_each_key(lockd_client):
    @lockd_client.run_once("index", key=lambda version: version, owner="ann")
    def build(version):
        if (current_run().key, current_run().attempt) == ("v1", 1):
            raise OSError("disk full")
        return current_run().attempt

    with pytest.raises(OSError, match="disk full"):
        build("v1")
    assert [build("v1"), build("v1"), build(version="v2")] == [2, None, 1]
    found = {run.key: (run.succeeded, run.attempts, run.owner) for run in lockd_client.runs("ind")}
    assert found == {"v1": (True, 2, "ann"), "v2": (True, 1, "ann")}
    assert [lockd_client.forget_run("index", "v2") for _ in range(2)] == [True, False]
    assert build("v2") == 1
    with pytest.raises(NotOwned, match="only inside"):
        current_run()
    with pytest.raises(InvalidArgument, match="key must be a str, not None"):
        build(None)


@pytest.mark.slow
async def test_one_run_once_waiter_takes_over_from_a_cancelled_task_and_the_rest_skip_the_work(lockd_server):
    started = asyncio.Event()

    @lockd_server.async_client().run_once("index", key="v1")
    async def build():
        started.set()
        if current_run().attempt == 1:
            await asyncio.Future()
        return current_run().attempt

    first = asyncio.create_task(build())
    await started.wait()
    others = asyncio.gather(*(build() for _ in range(5)))
    await asyncio.to_thread(lockd_server.until_waiting, "index", 5)
    first.cancel()
    assert [result for result in await others if result is not None] == [2]


async def test_run_once_records_no_success_if_the_function_returns_an_unawaited_coroutine(lockd_server):
    async with lockd_server.async_client() as client:

        @client.run_once("index", key="v1")
        async def build():
            return asyncio.sleep(0)

        with pytest.raises(InvalidArgument, match="returned a coroutine"):
            await build()
        assert not (await client.run_record("index", "v1")).succeeded


@pytest.mark.anyio
async def test_job_run_under_a_lock_of_the_async_django_client_is_recorded_as_successful(lockd_server):
    from lockd_client.django.blocking_work import ViewClient

    async with ViewClient(lockd_server.endpoint) as client:
        async with client.run_lock("index", "v1"):
            pass
        assert [record.succeeded async for record in client.runs()] == [True]


def test_run_once_raises_if_the_job_is_still_running_or_has_no_attempts_left(lockd_server, lockd_client):
    build = lockd_server.client().run_once("index", key="v1", attempts=1, wait=0)(pytest.fail)
    lock = lockd_client.run_lock("index", "v1")
    lock.acquire()
    with pytest.raises(LockTimeout):
        build()
    with pytest.raises(HoldBusy, match="The work is running"):
        lockd_client.forget_run("index", "v1")
    lock.release()
    assert (lock.key, lock.attempt) == ("", 0)
    with pytest.raises(AttemptsExhausted, match="Attempt 1 of 'index' with key 'v1'") as refusal:
        build()
    assert pickle.loads(pickle.dumps(refusal.value)).record.attempts == 1


@pytest.mark.slow
def test_run_once_records_no_success_if_the_function_itself_raises_already_done(lockd_client):
    inner = pickle.loads(pickle.dumps(lockd_client.run_lock("inner", "v1")))
    with inner:
        pass
    with pytest.raises(AlreadyDone):
        lockd_client.run_once("outer", key="v1")(inner.acquire)()
    assert not lockd_client.run_record("outer", "v1").succeeded


@pytest.mark.slow
def test_run_once_runs_the_function_again_after_the_retention_period(lockd_server, lockd_client):
    build = lockd_client.run_once("index", key="v1", keep=60)(lambda: "built")
    assert build() == "built"
    lockd_server.advance(59)
    assert build() is None
    lockd_server.advance(2)
    assert build() == "built"


@pytest.mark.slow
@pytest.mark.parametrize("noticed", [False, True])
def test_run_once_records_no_success_if_its_lock_is_lost(lockd_server, lockd_client, noticed):
    @lockd_client.run_once("index", key="v1")
    def build():
        return lockd_server.lose(current_run()) if noticed else lockd_server.expire("index")

    with pytest.raises(SuccessNotRecorded, match="succeeded, but its success was not recorded") as failure:
        build()
    assert isinstance(failure.value.__cause__, LockLost)
    assert not failure.value.is_unknown
    eventually(lambda: not lockd_client.is_locked("index"))
    assert not lockd_client.run_record("index", "v1").succeeded


def release_during_partition(lockd_server, client, pool, ttl=30):
    lock = client.run_lock("index", "v1", ttl=ttl)
    lock.acquire()
    lockd_server.partition(client)
    release = pool.submit(lock.release, succeeded=True)
    lockd_server.until_asking(client)
    lockd_server.advance(11)
    lockd_server.until_asking(client)
    return release


@pytest.mark.slow
def test_job_success_is_recorded_after_an_outage_longer_than_the_client_timeout(lockd_server, lockd_client, pool):
    release = release_during_partition(lockd_server, lockd_client, pool)
    lockd_server.heal(lockd_client)
    lockd_server.advance(5)
    release.result(TIMEOUT_S)
    assert lockd_client.run_record("index", "v1").succeeded


@pytest.mark.slow
def test_recording_job_success_has_an_unknown_outcome_after_an_outage_longer_than_the_lease(
    lockd_server, lockd_client, pool
):
    release = release_during_partition(lockd_server, lockd_client, pool)
    lockd_server.advance(30)
    with pytest.raises(SuccessNotRecorded, match="succeeded, but it is not known whether") as failure:
        release.result(TIMEOUT_S)
    assert failure.value.is_unknown


@pytest.mark.slow
@pytest.mark.parametrize("outage", [300, 1000])
def test_job_success_is_recorded_after_an_outage_that_outlasts_its_request_id(lockd_server, lockd_client, pool, outage):
    release = release_during_partition(lockd_server, lockd_client, pool, ttl=1200)
    lockd_server.advance(outage)
    lockd_server.heal(lockd_client)
    lockd_server.advance(10)
    release.result(TIMEOUT_S)
    assert lockd_client.run_record("index", "v1").succeeded


@pytest.mark.slow
def test_job_success_is_unknown_if_its_hold_is_gone_after_its_request_id_expired(lockd_server, lockd_client, pool):
    release = release_during_partition(lockd_server, lockd_client, pool, ttl=1200)
    lockd_server.advance(300)
    lockd_server.expire("index")
    lockd_server.heal(lockd_client)
    lockd_server.advance(10)
    with pytest.raises(SuccessNotRecorded) as failure:
        release.result(TIMEOUT_S)
    assert failure.value.is_unknown


@pytest.mark.slow
def test_final_failure_is_recorded_after_a_long_outage_without_talk_of_waiting(
    lockd_server, lockd_client, pool, caplog
):
    is_cut_off = threading.Event()

    @lockd_client.run_once("index", key="v1", ttl=1200, retry=False)
    def build():
        lockd_server.partition(lockd_client)
        is_cut_off.set()
        raise ValueError("bad input")

    run = pool.submit(build)
    assert is_cut_off.wait(TIMEOUT_S)
    lockd_server.until_asking(lockd_client)
    lockd_server.advance(300)
    eventually(lambda: "the cluster is not responding" in caplog.text)
    assert "waiting for a lock" not in caplog.text
    lockd_server.heal(lockd_client)
    lockd_server.advance(10)
    assert isinstance(run.exception(TIMEOUT_S), ValueError)
    assert lockd_client.run_record("index", "v1").is_final


def test_run_once_success_is_recorded_under_the_owner_that_took_over_the_lock(lockd_client):
    with lockd_client.run_lock("index", "v1") as lock:
        with pytest.raises(InvalidArgument, match="cannot be converted"):
            lock.downgrade()
        ticket = lock.detach(60)
    assert lockd_client.run_record("index", "v1").running
    with lockd_client.take_over(ticket, owner="bob") as taken:
        assert (taken.key, taken.attempt) == ("v1", 1)
    record = lockd_client.run_record("index", "v1")
    assert (record.succeeded, record.attempts, record.owner) == (True, 1, "bob")


@pytest.mark.slow
@pytest.mark.usefixtures("monday")
def test_periodic_job_waiting_for_its_lock_times_out_when_its_period_ends(lockd_server, lockd_client, pool):
    job = lockd_server.client().run_once("job", every=20)(lambda: current_run().key)
    with lockd_client.run_lock("job", every=20):
        waiter = pool.submit(job)
        lockd_server.until_waiting("job")
        lockd_server.advance(18)
        assert lockd_server.waiters("job")
        lockd_server.advance(2)
        with pytest.raises(LockTimeout, match="is held by .* The period 2024-01-01T00:00:00Z/20s has ended"):
            waiter.result(TIMEOUT_S)
    assert [job(), job()] == ["2024-01-01T00:00:20Z/20s", None]


@pytest.mark.usefixtures("monday")
def test_weekly_job_gets_its_lock_even_if_its_default_wait_exceeds_the_servers_limit(lockd_client, monkeypatch):
    monkeypatch.setattr("lockd_client._holds.periodic_hold.DAY_S", 5 * DAY_S)
    with lockd_client.run_lock("job", every=7 * DAY_S, timezone="UTC") as lock:
        assert lock.key == "2024-01-01/7d"


@pytest.mark.slow
@pytest.mark.usefixtures("monday")
def test_periodic_job_keeps_waiting_for_its_lock_after_one_lock_request_times_out(
    lockd_server, lockd_client, pool, monkeypatch
):
    monkeypatch.setattr("lockd_client._holds.periodic_hold.DAY_S", 5)
    with lockd_client.lock("job"):
        waiter = pool.submit(lockd_server.client().run_once("job", every=60)(lambda: "ran"))
        lockd_server.until_waiting("job")
        lockd_server.advance(6)
        lockd_server.until_waiting("job")
    assert waiter.result(TIMEOUT_S) == "ran"


@pytest.mark.slow
@pytest.mark.usefixtures("monday")
def test_cron_job_runs_once_for_each_scheduled_time_of_the_test_clock(lockd_server, lockd_client):
    job = lockd_client.run_once("job", cron="1 0 * * 1-5", timezone="UTC")(lambda: current_run().key)
    assert [job(), job()] == ["2023-12-29T00:01", None]
    lockd_server.advance(60)
    assert [job(), job()] == ["2024-01-01T00:01", None]
    assert lockd_client.run_record("job", "2024-01-01T00:01").expires_in == pytest.approx(2 * DAY_S, abs=10)


@pytest.mark.slow
@pytest.mark.usefixtures("monday")
async def test_asyncio_cron_job_runs_on_weekdays_of_the_test_clock_without_warnings(lockd_server, caplog):
    async with lockd_server.async_client() as client:

        @client.run_once("job", cron="0 0 * * mon-fri", timezone="UTC")
        async def job():
            return current_run().key[8:10]

        days = []
        for _ in range(8):
            days.append(await job())
            await lockd_server.advance_async(DAY_S)
    assert days == ["01", "02", "03", "04", "05", None, None, "08"]
    assert "lockd runs forget" not in caplog.text


@pytest.mark.slow
@pytest.mark.usefixtures("monday")
@pytest.mark.parametrize(
    ("schedule", "hours"),
    [
        ({"cron": "0 0 * * 1,4"}, 3 * 24 + 12),
        ({"cron": "0 0,2,8 * * *"}, 2 + 3),
        ({"cron": "@monthly", "overdue_after": 3600}, 31 * 24 + 1),
        ({"every": DAY_S, "overdue_after": 3600}, 24 + 1),
    ],
)
def test_job_is_overdue_after_its_next_run_and_its_allowance(lockd_server, lockd_client, schedule, hours):
    lockd_client.run_once("job", timezone="UTC", **schedule)(lambda: None)()
    lockd_server.advance(hours * 3600 - 600)
    assert not lockd_client.periodic_jobs()[0].overdue
    lockd_server.advance(1200)
    assert lockd_client.periodic_jobs()[0].overdue


@pytest.mark.usefixtures("monday")
@pytest.mark.parametrize("limit", [{"cron": "*/5 * * * *"}, {"every": 300}, {"cron": "@daily", "wait": 300}])
@pytest.mark.slow
def test_scheduled_job_gives_up_on_an_outage_when_its_period_or_its_wait_ends(lockd_server, pool, limit):
    client = lockd_server.client()
    lockd_server.partition(client)
    job = pool.submit(client.run_once("job", timezone="UTC", **limit)(lambda: "ran"))
    lockd_server.until_asking(client)
    lockd_server.advance(200)
    assert not job.done()
    lockd_server.advance(120)
    assert isinstance(job.exception(TIMEOUT_S), Unavailable)


@pytest.mark.usefixtures("monday")
def test_scheduled_job_warns_if_its_period_is_ahead_of_the_clusters_clock(lockd_client, monkeypatch, caplog):
    monkeypatch.setattr("lockd_client._schedules.run_spec.unix_time", lambda: clock.unix_time() + 3 * DAY_S)
    assert lockd_client.run_once("job", every=DAY_S, timezone="UTC")(lambda: "ran")() == "ran"
    assert "more than an hour ahead of the cluster's clock" in caplog.text
    assert "lockd runs forget job 2024-01-04/1d" in caplog.text


@pytest.mark.usefixtures("monday")
@pytest.mark.parametrize("has_ended", [True, False])
@pytest.mark.slow
def test_scheduled_job_outlasts_an_outage_of_up_to_15_minutes(lockd_server, pool, caplog, has_ended):
    client = lockd_server.client()
    lockd_server.partition(client)
    job = pool.submit(client.run_once("job", cron="@daily", timezone="UTC")(lambda: "ran"))
    lockd_server.until_asking(client)
    lockd_server.advance(14 * 60)
    eventually(lambda: "the cluster is not responding" in caplog.text)
    if has_ended:
        lockd_server.heal(client)
        lockd_server.advance(15)
        assert job.result(TIMEOUT_S) == "ran"
    else:
        lockd_server.advance(61)
        assert isinstance(job.exception(TIMEOUT_S), Unavailable)


@pytest.mark.slow
def test_documented_run_once_examples_run_once_per_key(lockd_server, capsys):
    page = {name: Mock() for name in ("remove_partial_index", "write_index", "migrate")}
    decorators, block = examples("jobs/once.md", "In Python")
    exec(decorators, page)
    with page["client"]:
        for _ in range(2):
            for _ in range(2):
                page["build_index"]("abc")
            exec(block, page)
            lockd_server.advance(DAY_S)
    assert [page[name].call_count for name in ("write_index", "migrate")] == [1, 1]
    assert "migrated by" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "requires key, every, cron or at_least"),
        ({"key": ""}, "key is empty; it must be 1 to 256 bytes"),
        ({"key": "é" * 129}, "key has 258 bytes"),
        ({"key": 7}, "key must be a str, not int"),
        ({"key": "a", "every": 60}, "key and every cannot be combined"),
        ({"key": "a", "at_least": 60}, "at_least and key cannot be combined"),
        ({"key": "a", "shared": True}, "shared cannot be used with key, every or cron"),
        ({"key": "a", "timezone": "UTC"}, "timezone requires every"),
        ({"key": "a", "attempts": 0}, "attempts must be from 1"),
        ({"key": "a", "keep": 0}, "keep must be more than 0"),
        ({"key": "a", "keep": 4000 * DAY_S}, "at most 3650d"),
        ({"every": 420}, "every must divide a day, .* not 7m"),
        ({"every": 2 * DAY_S}, "or be a week"),
        ({"every": 60, "cron": "@daily"}, "every and cron cannot be combined"),
        ({"key": "a", "cron": "@daily"}, "key and cron cannot be combined"),
        ({"cron": "0 4 * * 8"}, "cron has an invalid day of the week"),
        ({"cron": "@daily", "keep": 3600}, "it must be at least 1d"),
        ({"key": "a", "overdue_after": 60}, "overdue_after requires every or cron"),
        ({"every": 0.5}, "whole number of seconds"),
        ({"every": 60, "keep": 119}, "at least two periods of 1m"),
        ({"every": DAY_S, "timezone": "Europe"}, "timezone must be UTC or a name"),
    ],
)
def test_run_once_decorator_rejects_invalid_arguments_immediately(arguments, message):
    with LockdClient("127.0.0.1:1") as client, pytest.raises(InvalidArgument, match=message):
        client.run_once("job", **arguments)


@pytest.mark.slow
@pytest.mark.parametrize("succeeds", [True, False])
def test_outcome_is_recorded_after_an_outage_of_minutes_within_the_lease(lockd_server, lockd_client, pool, succeeds):
    has_ended = threading.Event()

    @lockd_client.run_once("index", key="v1", ttl=600, retry=False)
    def work():
        lockd_server.partition(lockd_client)
        has_ended.set()
        if not succeeds:
            raise ValueError

    call = pool.submit(work)
    assert has_ended.wait(TIMEOUT_S)
    for seconds in (11, 150):
        lockd_server.until_asking(lockd_client)
        lockd_server.advance(seconds)
    lockd_server.heal(lockd_client)
    lockd_server.advance(5)
    assert (call.exception(TIMEOUT_S) is None) == succeeds
    record = lockd_client.run_record("index", "v1")
    assert record.succeeded if succeeds else record.is_final


@pytest.mark.slow
@pytest.mark.usefixtures("monday")
@pytest.mark.parametrize("is_pickled", [False, True])
@pytest.mark.parametrize("arguments", [{}, {"timeout": 10}, {"timeout": 10.0}, {"timeout": 11}], ids=str)
def test_new_client_outlasts_an_outage_only_if_it_was_given_no_timeout(lockd_server, pool, arguments, is_pickled):
    client = lockd_server.client(**arguments)
    if is_pickled:
        client = pickle.loads(pickle.dumps(client))
    lock = client.run_lock("report", every=3600)
    lockd_server.partition(client)
    wait = pool.submit(lock.acquire)
    lockd_server.until_asking(client)
    lockd_server.advance(20)
    lockd_server.heal(client)
    lockd_server.advance(5)
    if arguments:
        assert isinstance(wait.exception(TIMEOUT_S), Unavailable)
    else:
        assert wait.result(TIMEOUT_S)
