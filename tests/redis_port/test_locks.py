"""Tests the lock commands and scripts of the Redis port, on a node whose clock stands still."""

import asyncio
import hashlib
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import get_args

import pytest

from lockd.config import Limits, RedisOperation, RedisSettings
from lockd.machine import commands as c
from lockd.machine import expiry
from lockd.machine import outcomes as o
from lockd.raft.pending_calls import PendingCalls
from lockd.redis_port import arrivals, locks, mapping
from lockd.redis_port.scripts import OPERATIONS
from lockd.testing import InProcessLockd
from tests.redis_port.raw_client import connected, script
from tests.support.eventually import async_eventually

STRICT = RedisSettings(allow_unchecked_writes=False)


@pytest.fixture(autouse=True)
def no_real_delays(monkeypatch):
    """Stops the real time by which input is dated, so that a stall of the machine makes no command stale."""
    for module in arrivals, locks:
        monkeypatch.setattr(module, "monotonic", lambda: 0.0)


@asynccontextmanager
async def stopped_clock(settings=True):
    async with InProcessLockd(redis=settings) as lockd, connected(lockd.redis_port) as redis:
        yield lockd, redis


class HeldAnswers:
    """Keeps the node's next answer of one kind from its caller, as a slow network or a pause of the node would."""

    def __init__(self, monkeypatch, lockd, kind):
        self._lockd, answer_all = lockd, PendingCalls.answer_all
        self._held: list[Callable[[], None]] = []

        def hold(calls, answers):
            if not self._held and (chosen := [each for each in answers if isinstance(each.outcome, kind)]):
                self._held.append(lambda: answer_all(calls, chosen))
                answers = [each for each in answers if each not in chosen]
            answer_all(calls, answers)

        monkeypatch.setattr(PendingCalls, "answer_all", hold)

    async def wait(self):
        await async_eventually(lambda: self._held)

    def deliver(self):
        self._lockd._node.call(self._held[0])


class HeldCommands(HeldAnswers):
    """Keeps the node's next command of one kind from the leader."""

    def __init__(self, monkeypatch, lockd, kind):
        self._lockd, self._held, submit_all = lockd, [], PendingCalls.submit_all

        def hold(calls, commands, *rest):
            if not self._held and isinstance(commands[0], kind):
                self._held.append(lambda: submit_all(calls, commands, *rest))
            else:
                submit_all(calls, commands, *rest)

        monkeypatch.setattr(PendingCalls, "submit_all", hold)


def test_every_configurable_operation_is_implemented():
    assert set(OPERATIONS) == set(get_args(RedisOperation))


def test_lease_outlasts_its_ttl_and_pttl_gives_the_ttl_back():
    for ttl_ms in (*range(1981, 2200), *range(24_800, 25_300), 9500, 86_400_000):
        lease_ms = mapping.lease_ms(ttl_ms, Limits())
        assert 100 * lease_ms >= min(101 * ttl_ms, 100 * (ttl_ms + 250))
        assert mapping.guaranteed_ms(lease_ms) == ttl_ms


@pytest.mark.slow
@pytest.mark.parametrize("interval", [60, 300, 3600, 86_400])
async def test_lock_for_one_second_less_than_its_interval_is_free_in_time(interval):
    async with stopped_clock() as (lockd, redis):
        assert await redis("SET", "k", "1", "NX", "EX", interval - 1) == "+OK"
        await lockd.advance_async(interval - 0.9)
        assert await redis("SET", "k", "1", "NX", "EX", interval - 1) is None
        await lockd.advance_async(0.2)
        assert await redis("SET", "k", "1", "NX", "EX", interval - 1) == "+OK"


async def test_lapsed_lock_that_has_not_been_removed_yet_refuses_nobody(monkeypatch):
    async with stopped_clock() as (lockd, redis):
        await redis("SET", "k", "old", "NX", "EX", 10)
        monkeypatch.setattr(expiry, "_expire_leases", lambda _txn: None)  # Many other leases come first.
        lockd._move(lockd._clock.now + 11)  # advance() would wait for the removal.
        assert [await redis(command, "k") for command in ("GET", "EXISTS", "PTTL", "DEL")] == [None, 0, -2, 0]
        assert len(lockd._node._node.replica.state.holds) == 1
        assert await redis("SET", "k", "new", "NX", "EX", 10) == "+OK"


@pytest.mark.slow
async def test_key_exists_until_the_millisecond_in_which_it_can_be_acquired():
    async with stopped_clock() as (lockd, redis):
        await redis("SET", "k", "old", "NX", "EX", 10)
        await lockd.advance_async(10.095)
        while await redis("EXISTS", "k"):
            assert await redis("SET", "k", "new", "NX", "EX", 10) is None
            lockd._move(lockd._clock.now + 0.0005)  # advance() takes larger steps.
        assert await redis("SET", "k", "new", "NX", "EX", 10) == "+OK"


@pytest.mark.parametrize("value", [b"1", b"", b"\xff\x00\r\n", "é".encode()])
async def test_lock_is_released_only_with_its_value_and_an_equal_value_does_not_acquire_it_again(value):
    async with stopped_clock() as (_, redis):
        assert await redis("SET", "k", value, "nx", "px", 5000) == "+OK"
        assert await redis("SET", "k", value, "NX") is None
        assert [await redis("GET", "k"), await redis("EXISTS", "k", "other", "k")] == [value, 2]
        assert await redis(*script("release", "k", value + b"x")) == 0
        assert await redis(*script("release", "k", value)) == 1
        assert [await redis(*script("release", "k", value)), await redis("GET", "k")] == [0, None]


@pytest.mark.slow
async def test_lock_lasts_for_its_ttl_and_a_late_holder_cannot_touch_its_successor():
    async with stopped_clock() as (lockd, redis):
        await redis("SET", "k", "old", "EX", 10, "NX")
        assert [await redis("PTTL", "k"), await redis("TTL", "k")] == [10_000, 10]
        await lockd.advance_async(10.09)
        assert await redis("SETNX", "k", "new") == 0
        await lockd.advance_async(0.02)
        assert [await redis("PTTL", "k"), await redis("SETNX", "k", "new")] == [-2, 1]
        assert await redis(*script("release", "k", "old")) == 0
        assert await redis(*script("extend", "k", "old", 5000)) == 0
        assert [await redis("GET", "k"), await redis("PTTL", "k")] == [b"new", -1]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("ttl", "call", "result", "pttl"),
    [
        (10_000, ("extend", "v", 30_000), 1, 30_000),
        (86_400_000, ("extend", "v", 86_400_000), 1, 86_400_000),
        (10_000, ("extend", "v", 3_000), 1, 3_000),
        (10_000, ("extend", "v", 1), 1, 1_980),
        (10_000, ("extend", "v", 0), 1, -2),
        (0, ("extend", "v", 3_000), 1, 3_000),
        (10_000, ("extend_if_positive", "v", 0), 1, 10_000),
        (10_000, ("extend_if_positive", "w", 0), 0, 10_000),
        (10_000, ("extend_seconds", "v", 20), 1, 20_000),
        (0, ("extend_seconds", "v", 0), 1, -1),
        (10_000, ("extend_seconds", "v", 0), "-REFUSED lockd cannot remove the TTL of a held lock", 10_000),
        (None, ("extend_or_acquire", "v", 4_000), 1, 4_000),
        (10_000, ("extend_or_acquire", "w", 4_000), 0, 10_000),
        (10_000, ("add_or_extend", "v", 5_000, 0), 1, 15_000),
        (10_000, ("add_or_extend", "v", -5_000, 0), 1, 5_000),
        (10_000, ("add_or_extend", "v", -10_000, 0), 1, -2),
        (10_000, ("add_or_extend", "v", 5_000, 1), 1, 5_000),
        (0, ("add_or_extend", "v", 5_000, 0), 0, -1),
        (0, ("add_or_extend", "v", 5_000, 1), 0, -1),
        (10_000, ("add_or_extend_if_positive", "v", -10_000, 0), 1, 10_000),
        (10_000, ("add_or_extend_if_positive", "v", 0, 1), 1, 10_000),
        (None, ("release_or_report_missing", "v"), -1, -2),
        (10_000, ("release_or_report_missing", "w"), 0, 10_000),
    ],
    ids=str,
)
async def test_script_has_the_result_and_leaves_the_ttl_that_redis_would(ttl, call, result, pttl):
    async with stopped_clock() as (_, redis):
        if ttl is not None:
            await redis("SET", "k", "v", "NX", *(("PX", ttl) if ttl else ()))
        assert [await redis(*script(call[0], "k", *call[1:])), await redis("PTTL", "k")] == [result, pttl]


async def test_concurrent_additions_to_a_ttl_all_count():
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        await redis("SET", "k", "v", "NX", "PX", 10_000)
        await asyncio.gather(*(each(*script("add_or_extend", "k", "v", 5_000, 0)) for each in (redis, other)))
        assert await redis("PTTL", "k") == 20_000


async def test_several_keys_are_acquired_together_and_can_be_released_in_part():
    async with stopped_clock() as (_, redis):
        assert await redis(*script("acquire", ["a", "b", "c", "a"], "v", 10_000)) == 4
        assert [await redis(*script("acquire", ["c", "d"], "w", 10_000)), await redis("GET", "d")] == [0, None]
        assert await redis(*script("extend_all", ["a", "d"], "v", 20_000)) == 0
        assert await redis(*script("extend_all", ["a"], "v", 3_000)) == 1
        assert await redis("PTTL", "b") == 10_000
        assert await redis(*script("release", ["a", "d"], "v")) == 1
        assert [await redis("GET", key) for key in "abc"] == [None, b"v", b"v"]
        assert await redis(*script("release", ["a", "b", "c"], "v")) == 2


async def test_databases_are_separate_and_database_0_cannot_reach_the_others():
    async with stopped_clock() as (lockd, redis):
        await redis("SETNX", "k", "zero")
        assert "reserved" in await redis("SETNX", "redis-db2/k", "v")
        assert [await redis("SELECT", 2), await redis("SETNX", "k", "two")] == ["+OK", 1]
        assert "out of range" in await redis("SELECT", -1)
        assert [lockd.holders(name)[0].metadata["redis"] for name in ("k", "redis-db2/k")] == ["zero", "two"]


async def test_owner_is_the_clients_name_or_else_its_address():
    async with stopped_clock() as (lockd, redis):
        await redis("SETNX", "a", "v")
        await redis("CLIENT", "SETNAME", "reports")
        await redis("SETNX", "b", "v")
        address = "{}:{}".format(*redis.writer.get_extra_info("sockname"))
        assert [lockd.holders(name)[0].owner for name in "ab"] == [address, "reports"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("command", "message"),
    [
        (("SET", "k", "v"), "SET without NX is not supported; this is lockd"),
        (("FLUSHDB",), "unknown command 'FLUSHDB'; this is lockd"),
        (("SET", "k", "v", "NX", "GET"), "the option 'GET' of SET is not supported"),
        (("SET", "k", "v", "NX", "XX"), "syntax error"),
        (("SET", "k", "v", "NX", "PX"), "syntax error"),
        (("SET", "k", "v", "NX", "PX", 0), "invalid expire time"),
        (("SET", "k", "v", "NX", "EX", 86_401), "the TTL is 86401000 ms; limits.ttl_max_ms is 86400000"),
        (("SET", "k", "v" * 5000, "NX"), "the limit is 4096"),
        (("SET", "", "v", "NX"), "key is empty"),
        (("SET", b"\xff", "v", "NX"), "not valid UTF-8"),
        (("GET", "a\nb"), "control character"),
        (("SCAN", 0, "MATCH", "a*b"), "MATCH with a prefix"),
        (("SCAN", 7), "invalid cursor"),
        (("GET",), "wrong number of arguments for 'get'"),
        (("DEL", "k"), "redis.allow_unchecked_writes"),
        (("PEXPIRE", "k", 1), "redis.allow_unchecked_writes"),
        (("SET", "k", "v", "XX", "PX", 5000), "redis.allow_unchecked_writes"),
        (script("release", [], "v"), "takes at least one key"),
        (script("extend", ["a", "b"], "v", 1), "takes one key"),
        (script("extend", "k", "v"), "takes 2 arguments"),
        (script("acquire", [str(each) for each in range(65)], "v", 5000), "65 keys; the limit is 64"),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_invalid_command_gets_an_error_even_if_the_lock_is_held_and_changes_nothing(command, message):
    async with stopped_clock(STRICT) as (_, redis):
        await redis("SETNX", "k", "held")
        error = await redis(*command)
        assert error.startswith("-REFUSED ")  # phpredis would turn ERR into the answer for a lock that is taken.
        assert message in error
        assert await redis("GET", "k") == b"held"


async def test_unchecked_writes_touch_only_locks_that_were_taken_through_the_port():
    async with stopped_clock() as (lockd, redis):
        await lockd.async_client().lock("native", ttl=60).acquire()
        await redis("SETNX", "k", "v")
        for command in ("DEL", "k", "native"), ("EXPIRE", "native", 0), ("SET", "native", "v", "XX", "EX", 5):
            assert await redis(*command) == "-NOPERM 'native' was not locked through the Redis port"
        assert await redis(*script("release", "native", await redis("GET", "native"))) == 0
        assert [await redis("SET", "k", "w", "XX", "EX", 9), await redis("GET", "k")] == ["+OK", b"w"]
        assert [await redis("PEXPIRE", "k", 5000), await redis("PTTL", "k")] == [1, 5000]
        assert [await redis("DEL", "k", "free"), await redis("SET", "k", "w", "XX", "EX", 9)] == [1, None]


async def test_scan_lists_the_keys_of_its_database_that_were_locked_through_the_port(monkeypatch):
    monkeypatch.setattr(locks, "PAGE_SIZE", 2)
    async with stopped_clock() as (lockd, redis):
        await lockd.async_client().lock("job-native", ttl=60).acquire()
        for key in "job-1", "job-2", "job-3", "other":
            await redis("SETNX", key, "v")
        cursor, first = await redis("SCAN", 0, "MATCH", "job-*", "COUNT", 10)
        assert await redis("DEL", *first) == 2
        assert await redis("SCAN", cursor, "MATCH", "job-*") == [b"0", [b"job-3"]]
        await redis("SELECT", 2)
        await redis("SETNX", "job-4", "v")
        assert await redis("SCAN", 0) == [b"0", [b"job-4"]]


async def test_expire_gives_the_lock_of_a_setnx_its_ttl_even_if_it_is_delayed(monkeypatch):
    async with stopped_clock() as (lockd, redis):
        await redis("SETNX", "k", "v")
        held = HeldCommands(monkeypatch, lockd, c.TakeOver)
        redis.send("EXPIRE", "k", 30)
        await held.wait()
        await lockd.advance_async(3)
        held.deliver()
        assert [await redis.read(), await redis("TTL", "k")] == [1, 30]


@pytest.mark.slow
async def test_release_that_a_break_overtakes_leaves_the_lock_until_its_ttl_ends(monkeypatch):
    async with stopped_clock() as (lockd, redis):
        await redis("SET", "k", "v", "NX", "EX", 60)
        held = HeldCommands(monkeypatch, lockd, c.Release)
        redis.send(*script("release", "k", "v"))
        await held.wait()
        token = lockd.holders("k")[0].token
        breaking = asyncio.create_task(lockd.async_client().break_hold(token, reason="it hangs"))
        await async_eventually(lambda: lockd.holders("k")[0].stopping)
        held.deliver()
        assert [await redis.read(), await redis("SETNX", "k", "w")] == [0, 0]
        await lockd.advance_async(59)
        assert await redis("SETNX", "k", "w") == 0
        await lockd.advance_async(2)
        assert await redis("SETNX", "k", "w") == 1
        assert await breaking


@pytest.mark.slow
async def test_delayed_del_does_not_end_the_next_holders_lock(monkeypatch):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        await redis("SET", "k", "old", "NX", "EX", 3)
        held = HeldCommands(monkeypatch, lockd, c.Release)
        redis.send("DEL", "k")
        await held.wait()
        await lockd.advance_async(4)
        assert await other("SET", "k", "new", "NX", "EX", 60) == "+OK"
        held.deliver()
        assert (await redis.read()).startswith("-TRYAGAIN the command was delayed")
        assert await other("GET", "k") == b"new"


async def test_error_for_an_unknown_script_has_its_digest_which_can_be_mapped():
    known, unknown = (hashlib.sha1(text, usedforsecurity=False).hexdigest() for text in (b"mapped", b"return 1"))
    async with stopped_clock(RedisSettings(scripts={known: "release"})) as (_, redis):
        assert (await redis("EVALSHA", unknown, 0)).startswith("-NOSCRIPT ")
        assert unknown in await redis("EVAL", "return 1", 0)
        assert unknown in await redis("SCRIPT", "LOAD", "return 1")
        assert await redis("SCRIPT", "EXISTS", known.upper(), unknown) == [1, 0]
        await redis("SETNX", "k", "v")
        assert [await redis("SCRIPT", "LOAD", "mapped"), await redis("EVAL", "mapped", 1, "k", "v")] == [
            known.encode(),
            1,
        ]


@pytest.mark.slow
async def test_slow_grant_is_renewed_so_that_its_ttl_counts_from_the_reply(monkeypatch):
    async with stopped_clock() as (lockd, redis):
        grant = HeldAnswers(monkeypatch, lockd, o.Granted)
        redis.send("SET", "k", "v", "NX", "PX", 5000)
        await grant.wait()
        await lockd.advance_async(3)
        grant.deliver()
        assert [await redis.read(), await redis("PTTL", "k")] == ["+OK", 5000]


@pytest.mark.slow
async def test_grant_that_expired_before_its_reply_is_an_error(monkeypatch):
    async with stopped_clock() as (lockd, redis):
        grant = HeldAnswers(monkeypatch, lockd, o.Granted)
        redis.send("SET", "k", "v", "NX", "PX", 5000)
        await grant.wait()
        await lockd.advance_async(6)
        grant.deliver()
        assert (await redis.read()).startswith("-TRYAGAIN the lock was granted, but ended")


@pytest.mark.slow
@pytest.mark.parametrize("expiry", [(), ("EX", 600)])
async def test_set_with_an_unknown_outcome_gets_an_error_and_is_withdrawn(monkeypatch, expiry):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        grant = HeldAnswers(monkeypatch, lockd, o.Granted)
        redis.send("SET", "k", "v", "NX", *expiry)
        await grant.wait()
        await other("SET", "other", "v", "NX", "EX", 600)  # It must not acknowledge the first request.
        await lockd.advance_async(11)
        assert (await redis.read()).startswith("-UNCERTAIN ")
        await async_eventually(lambda: not lockd.holders("k"))
        with pytest.raises(EOFError):
            await redis.read()


@pytest.mark.parametrize("expiry", [(), ("EX", 600)])
async def test_resent_set_does_not_meet_the_lock_of_its_first_attempt(monkeypatch, expiry):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as again:
        grant = HeldAnswers(monkeypatch, lockd, o.Granted)
        redis.send("SET", "k", "v", "NX", *expiry)
        await grant.wait()
        withdrawal = HeldCommands(monkeypatch, lockd, c.Withdraw)
        redis.writer.write_eof()
        assert "closed the connection" in await redis.read()
        assert await again("SET", "k", "v", "NX", *expiry) == "+OK"
        withdrawal.deliver()
        assert await again("GET", "k") == b"v"


@pytest.mark.slow
async def test_grant_whose_reply_waits_behind_another_is_withdrawn_when_its_client_disconnects(monkeypatch):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        read = HeldAnswers(monkeypatch, lockd, o.LockState)
        redis.send("GET", "slow")
        await read.wait()
        redis.send("SET", "k", "v", "NX", "EX", 600)
        await async_eventually(lambda: lockd.holders("k"))
        await other("SET", "other", "v", "NX", "EX", 600)  # It must not acknowledge the first request.
        redis.writer.close()
        await async_eventually(lambda: not lockd.holders("k"))


@pytest.mark.parametrize("look", [("GET", "k"), script("extend", "k", "v", 90_000)], ids=["GET", "extend"])
async def test_set_is_not_withdrawn_once_its_client_may_have_found_its_lock(monkeypatch, look):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as again:
        grant = HeldAnswers(monkeypatch, lockd, o.Granted)
        redis.send("SET", "k", "v", "NX", "EX", 60)
        await grant.wait()
        assert await again(*look) in (b"v", 1)
        redis.writer.write_eof()
        assert "closed the connection" in await redis.read()
        assert await again("SET", "k", "w", "NX", "EX", 60) is None


async def test_release_compares_again_if_its_hold_was_replaced(monkeypatch):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        await redis("SET", "k", "v", "NX", "EX", 60)
        read = HeldAnswers(monkeypatch, lockd, o.LockState)
        redis.send(*script("release", ["k", "free"], "v"))
        await read.wait()
        assert await other(*script("extend", "k", "v", 5000)) == 1  # A shorter lease has a new fencing token.
        read.deliver()
        assert [await redis.read(), await redis("GET", "k")] == [1, None]


@pytest.mark.parametrize("how", ["disconnected", "delayed"])
async def test_stale_release_does_not_end_a_newer_hold_with_the_same_value(monkeypatch, how):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        await redis("SET", "k", "v", "NX", "EX", 60)
        read = HeldAnswers(monkeypatch, lockd, o.LockState)
        redis.send(*script("release", ["k", "free"], "v"))
        await read.wait()
        if how == "disconnected":
            redis.writer.write_eof()
        else:
            await lockd.advance_async(2)
        assert [await other(*script("release", "k", "v")), await other("SET", "k", "v", "NX", "EX", 60)] == [1, "+OK"]
        assert await other(*script("extend", "k", "v", 30_000)) == 1  # Nothing links the new hold to this node now.
        read.deliver()
        assert (await redis.read()).startswith(("-REFUSED the client has closed", "-TRYAGAIN the command was delayed"))
        assert await other("GET", "k") == b"v"


@pytest.mark.parametrize("how", ["disconnected", "delayed", "delayed on its way to the leader"])
async def test_stale_command_does_not_shorten_a_lease_that_was_extended_since(monkeypatch, how):
    async with stopped_clock() as (lockd, redis), connected(lockd.redis_port) as other:
        await redis("SET", "k", "v", "NX", "EX", 60)
        held: HeldAnswers
        if how.endswith("leader"):
            held = HeldCommands(monkeypatch, lockd, c.TakeOver)
        else:
            held = HeldAnswers(monkeypatch, lockd, o.Renewed)
        redis.send(*script("extend", "k", "v", 2000))
        await held.wait()
        if how == "disconnected":
            redis.writer.write_eof()
        else:
            await lockd.advance_async(2)
        assert await other(*script("extend", "k", "v", 90_000)) == 1
        held.deliver()
        assert [await redis.read(), await other("PTTL", "k")] == [1, 90_000]


async def test_release_takes_effect_although_its_client_does_not_wait_for_the_reply():
    async with stopped_clock() as (lockd, redis):
        await redis("SETNX", "k", "v")
        redis.send(*script("release", "k", "v"))
        redis.writer.close()
        await async_eventually(lambda: not lockd.holders("k"))


@pytest.mark.slow
async def test_polls_and_the_releases_that_follow_them_write_no_commands_to_the_log(monkeypatch):
    async with stopped_clock() as (_, redis):
        await redis("SET", "k", "held", "NX", "EX", 60)
        submitted = []
        monkeypatch.setattr(PendingCalls, "submit_all", lambda _, commands, *_rest: submitted.extend(commands))
        for attempt in range(20):
            assert await redis("SET", "k", attempt, "NX", "EX", 60) is None
            assert await redis(*script("release_or_report_missing", "k", attempt)) == 0
            assert await redis(*script("acquire", ["free", "k"], attempt, 5000)) == 0
            assert await redis(*script("release", ["free", "k"], attempt)) == 0
        monkeypatch.undo()
        assert submitted == []


def test_test_server_has_no_redis_port_by_default():
    with InProcessLockd() as lockd, pytest.raises(RuntimeError, match="redis=True"):
        _ = lockd.redis_url
