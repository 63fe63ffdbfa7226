"""Tests `at_least` and `run_once()` against an in-process node."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import timedelta
from typing import Any

import click
import pytest
from click.testing import CliRunner

from lockd.testing import InProcessLockd
from lockd_client import InvalidArgument, LockdClient, LockLost, LockTimeout
from tests.client.programs import python


@pytest.mark.slow
@pytest.mark.parametrize(
    "at_least", [5, 50, timedelta(seconds=50)], ids=["shorter than the TTL", "longer", "timedelta"]
)
def test_lock_released_before_its_minimum_hold_time_stays_held_until_that_time_has_passed(
    lockd_server: InProcessLockd, lockd_client: LockdClient, at_least: Any
) -> None:
    with lockd_client.lock("a", ttl=30, at_least=at_least) as lock:
        lockd_server.advance(2)
    assert not lock.owned
    lockd_server.advance((5 if at_least == 5 else 50) - 3)
    assert lockd_server.holders("a")
    lockd_server.advance(2)
    assert not lockd_server.holders("a")


@pytest.mark.slow
def test_lock_held_past_its_minimum_hold_time_is_freed_immediately_on_release(
    lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    with lockd_client.lock_all(["a", "b"], ttl=10, at_least=20) as lock:
        lockd_server.advance(45)
        lock.check()
    assert not lockd_server.holders("b")


@pytest.mark.slow
def test_lock_stays_held_for_its_minimum_hold_time_after_the_client_closes(
    lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    lockd_client.lock("a", ttl=10, at_least=50).acquire()
    lockd_client.close()
    lockd_server.advance(49)
    assert lockd_server.holders("a")
    lockd_server.advance(3)
    assert not lockd_server.holders("a")


@pytest.mark.slow
def test_reacquiring_a_lock_within_its_minimum_hold_time_waits_without_a_deadlock_error(
    lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    with lockd_client.lock("a", at_least=50):
        pass
    with ThreadPoolExecutor(1) as clock:
        clock.submit(lockd_server.until_waiting, "a")
        clock.submit(lockd_server.advance, 51)
        with lockd_client.lock("a") as lock:
            assert lock.owned


def test_releasing_a_broken_lock_before_its_minimum_hold_time_raises_lock_lost(lockd_client: LockdClient) -> None:
    with pytest.raises(LockLost), lockd_client.lock("a", at_least=50) as lock:
        lockd_client.break_hold(lock.token, reason="test", stop_within=0)


def test_minimum_hold_time_above_the_cluster_limit_raises_and_leaves_the_lock_free(
    lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    with pytest.raises(InvalidArgument, match="^at_least .*86400 s"):
        lockd_client.lock("a", at_least=timedelta(days=2)).acquire()
    lockd_server.advance(0)
    assert not lockd_server.holders("a")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"at_least": -1}, "at_least must be at least 0 seconds"),
        ({"at_least": "5m"}, "at_least must be a number of seconds or a timedelta"),
        ({"at_least": 5, "ttl": 0}, "at_least requires a ttl"),
        ({"at_least": 5, "reentrant": True}, "at_least requires a ttl, and no session or reentrant"),
    ],
)
def test_invalid_minimum_hold_time_options_are_rejected(options: dict[str, Any], text: str) -> None:
    with LockdClient("127.0.0.1:1") as client, pytest.raises(InvalidArgument, match=text):
        client.lock("a", **options)


@pytest.mark.slow
def test_run_once_function_runs_on_only_one_client_within_its_minimum_hold_time(lockd_server: InProcessLockd) -> None:
    def report(team: str) -> str:
        return team

    hosts = [lockd_server.client().run_once(lambda team: f"report/{team}", at_least=50)(report) for _ in range(2)]
    assert [host("a") for host in hosts] == ["a", None]
    assert hosts[1]("b") == "b"
    lockd_server.advance(40)
    assert [host("a") for host in hosts] == [None, None]
    lockd_server.advance(20)
    assert [host("a") for host in reversed(hosts)] == ["a", None]


def test_run_once_propagates_an_exception_and_skips_the_next_call(lockd_client: LockdClient) -> None:
    @lockd_client.run_once("report", at_least=50)
    def report() -> None:
        raise LockTimeout("another lock")

    with pytest.raises(LockTimeout, match="another lock"):
        report()
    assert report() is None


@pytest.mark.slow
def test_run_once_decorator_skips_a_repeated_async_call_from_another_event_loop(lockd_server: InProcessLockd) -> None:
    @lockd_server.async_client().run_once("report", at_least=5)
    async def report() -> bool:
        return True

    assert [asyncio.run(report()) for _ in range(2)] == [True, None]
    lockd_server.advance(6)
    assert asyncio.run(report())
    with pytest.raises(InvalidArgument, match="use AsyncLockdClient's run_once"):
        lockd_server.client().run_once("report", at_least=5)(report)


CLEAN_EXIT = "The run of 'a' ended with sys.exit(0), so it is not recorded as done"
EXITS = [(0, 1), (None, 1), (3, 0), ("failed", 0)]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("code", "errors"), EXITS)
def test_run_that_exits_is_not_recorded_as_done_and_never_exits_with_0(
    lockd_client: LockdClient, caplog: pytest.LogCaptureFixture, code: Any, errors: int
) -> None:
    with pytest.raises(SystemExit) as raised, lockd_client.run_lock("a", "key"):
        sys.exit(code)
    assert raised.value.code == (code or 1)
    assert caplog.text.count(CLEAN_EXIT) == errors
    with pytest.raises(SystemExit):
        lockd_client.run_once("a", key="key")(lambda: sys.exit(code))()
    with pytest.raises(SystemExit) as raised, lockd_client.lock("a"):  # It has no record to disagree with.
        sys.exit(code)
    assert raised.value.code == code
    assert caplog.text.count(CLEAN_EXIT) == 2 * errors
    record = lockd_client.run_record("a", "key")
    assert record is not None
    assert (record.attempts, record.succeeded) == (2, False)


@pytest.mark.parametrize("code", [0, 3])
def test_run_that_click_ends_never_exits_with_0(
    lockd_client: LockdClient, caplog: pytest.LogCaptureFixture, code: int
) -> None:
    @click.command
    @lockd_client.run_once("a", key="key")
    def work() -> None:
        click.get_current_context().exit(code)

    assert CliRunner().invoke(work).exit_code == (code or 1)
    assert ("ended with ctx.exit(0)" in caplog.text) == (code == 0)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("code", "errors"), EXITS)
async def test_asyncio_run_that_exits_never_exits_with_0(
    lockd_server: InProcessLockd, caplog: pytest.LogCaptureFixture, code: Any, errors: int
) -> None:
    async def work() -> None:
        sys.exit(code)

    async with lockd_server.async_client() as client:
        with pytest.raises(SystemExit):
            async with client.run_lock("a", "key"):
                await work()
        assert caplog.text.count(CLEAN_EXIT) == errors
        with pytest.raises(SystemExit) as raised:
            await client.run_once("a", key="key")(work)()
        assert raised.value.code == (code or 1)
        assert caplog.text.count(CLEAN_EXIT) == 2 * errors


@pytest.mark.slow
@pytest.mark.parametrize("raises", [False, True])
def test_name_function_that_blocks_for_three_ttls_or_raises_costs_no_lock(
    lockd_server: InProcessLockd, lockd_client: LockdClient, raises: bool
) -> None:
    def name() -> str:
        if raises:
            raise KeyError
        lockd_server.advance(90)
        return "a"

    with lockd_client.lock("kept", ttl=30) as kept:
        for decorate in (lockd_client.synchronized(name), lockd_client.run_once(name, key=name)):
            with pytest.raises(KeyError) if raises else nullcontext():
                decorate(kept.check)()
        lockd_server.advance(90)
        assert lockd_server.holders("kept")


FORKING = """
import os, sys
from lockd_client import LockdClient

with LockdClient(sys.argv[1]).run_lock("a", "key"):
    if not os.fork():
        sys.exit(0)
    print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.slow
def test_forked_child_of_a_run_keeps_its_exit_code(lockd_server: InProcessLockd, lockd_client: LockdClient) -> None:
    command = [*python(), "-c", FORKING, lockd_server.endpoint]
    ended = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    assert ended.stdout == "0\n"
    assert CLEAN_EXIT not in ended.stderr
    assert [record.succeeded for record in lockd_client.runs()] == [True]
