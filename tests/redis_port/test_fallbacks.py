"""Tests that a library which first tries the commands of Redis 8.4 can fall back to its scripts."""

import pytest
from structlog.testing import capture_logs

from lockd.redis_port import fallbacks
from tests.redis_port.lock_scripts import EXTEND, GET
from tests.redis_port.raw_client import serving

# These have the forms of the three scripts of Spring Integration's RedisLockRegistry.
TAKE = "redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2])"
OBTAIN = (
    f"local held = {GET} if held == ARGV[1] then {EXTEND} return true "
    f"elseif not held then {TAKE} return true end return false"
)
RENEW = f"if {GET} == ARGV[1] then {EXTEND} return true end return false"
RELEASE = f"if {GET} == ARGV[1] then redis.call('unlink', KEYS[1]) return true end return false"


def refusals(lines):
    return [line["command"] for line in lines if line["event"] == "Redis command refused"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("command", "words"),
    [
        (("SET", "k", "mine", "IFEQ", "mine", "PX", 900_000), "ERR syntax error"),
        (("SET", "k", "mine", "PX", 900_000, "ifeq", "mine"), "ERR syntax error"),
        (("SET", "k", "theirs", "IFNE", "theirs"), "ERR syntax error"),
        (("SET", "k", "mine", "IFDEQ", "0" * 16), "ERR syntax error"),
        (("SET", "k", "mine", "IFDNE", "0" * 16), "ERR syntax error"),
        (("DELEX", "k", "IFEQ", "mine"), "ERR unknown command"),
        (("DIGEST", "k"), "ERR unknown command"),
    ],
    ids=str,
)
async def test_newer_command_is_refused_with_the_words_of_redis_7(command, words):
    async with serving() as (_, redis):
        await redis("SET", "k", "mine", "NX", "EX", 600)
        assert (await redis(*command)).startswith(f"-REFUSED {words}")  # phpredis would hide a leading ERR.
        assert await redis("GET", "k") == b"mine"


async def test_client_that_falls_back_renews_and_releases_its_lock_and_is_not_reported(monkeypatch):
    async with serving() as (_, redis):
        with capture_logs() as lines:
            assert await redis("EVAL", OBTAIN, 1, "k", "mine", 600_000) == 1
            monkeypatch.setattr(fallbacks, "monotonic", lambda: 0)
            await redis("SET", "k", "mine", "IFEQ", "mine", "PX", 9_000_000)
            assert await redis("EVAL", RENEW, 1, "k", "mine", 9_000_000) == 1
            assert await redis("PTTL", "k") > 600_000
            monkeypatch.setattr(fallbacks, "monotonic", lambda: 3600)
            await redis("DELEX", "k", "IFEQ", "mine")
            assert await redis("EVAL", RELEASE, 1, "k", "mine") == 1
        assert (await redis("EXISTS", "k"), refusals(lines)) == (0, [])


async def test_client_that_never_falls_back_is_reported(monkeypatch):
    async with serving() as (_, redis):
        for now, reported in (0, []), (fallbacks.FALL_BACK_S + 1, ["DELEX"]):
            monkeypatch.setattr(fallbacks, "monotonic", lambda now=now: now)
            with capture_logs() as lines:
                await redis("DELEX", "k", "IFEQ", "mine")
            assert refusals(lines) == reported
