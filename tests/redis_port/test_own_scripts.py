"""Tests how the port recognises hand-written scripts. The redis-clients suite compares them with Redis."""

import hashlib

import pytest

from lockd.redis_port import own_scripts
from lockd.redis_port.lua import NotRecognised
from lockd.redis_port.recognition import recognise
from tests.redis_port.lock_scripts import ACQUISITIONS, DEL, EXTEND, EXTENSIONS, GET, OTHERS, RELEASES, SET
from tests.redis_port.raw_client import serving


def sha1(text):
    return hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


async def test_release_in_any_layout_ends_only_the_callers_lock():
    async with serving() as (_, redis):
        for text in RELEASES:
            assert await redis("SET", "k", "mine", "NX", "EX", 600) == "+OK"
            assert [await redis("EVAL", text, 1, "k", value) for value in ("theirs", "mine", "mine")] == [0, 1, 0]


async def test_scripts_take_a_free_lock_and_extend_only_the_callers():
    async with serving() as (_, redis):
        for key, (take, extend) in enumerate(zip(ACQUISITIONS, EXTENSIONS, strict=True)):
            assert await redis("EVAL", extend, 1, key, "mine", 600_000) == 0
            assert [await redis("EVAL", take, 1, key, "mine", 600_000) for _ in range(2)] == [1, 0]
            assert await redis("EVAL", extend, 1, key, "theirs", 9_000_000) == 0
            assert 0 < await redis("PTTL", key) <= 600_000
            assert await redis("EVAL", extend, 1, key, "mine", 9_000_000) == 1
            assert await redis("PTTL", key) > 600_000


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"return {DEL}", "changes a key that has another holder's value"),
        (f"if {GET} ~= ARGV[1] then return {DEL} end", "changes a key that has another holder's value"),
        (f"redis.call('setnx', KEYS[1], ARGV[1]) return {EXTEND}", "changes a key that has another holder's value"),
        (f"if {GET} == ARGV[1] then return redis.call('del', KEYS[2]) end", "more than one key"),
        (f"if {GET} == ARGV[1] or {GET} == ARGV[2] then return {DEL} end", "more than one value"),
        (f"if {GET} == ARGV[1] then {DEL} redis.call('publish', KEYS[1], 1) end", "calls 'PUBLISH'"),
        (f"if {SET} then return redis.call('incr', KEYS[2]) end", "calls 'INCR'"),
        (f"if {GET} == ARGV[1] then {DEL} {SET} end", "changes its key twice"),
        (f"if ARGV[2] == '1' and {GET} == ARGV[1] then {DEL} end", "depends on its arguments"),
        (f"{SET} return {GET}", "returns a value that it has read"),
        (f"if {GET} == token then {DEL} end", "'token', which is not a local variable"),
        (f"local redis = 1 {RELEASES[0]}", "it has 'redis'"),
        (f"{RELEASES[0]} end", "it has 'end'"),
        (f"{RELEASES[0]} --[[ open", "cannot read"),
        (RELEASES[0].replace("0 end", "0end"), "cannot read"),
        (RELEASES[0].replace("call(", "call\n("), "line break"),
        ("return " + "(" * 200, "nested more than 20 levels"),
        ("local a " * 200, "more than 300 tokens"),
        ("", "neither sets nor compares"),
    ],
    ids=lambda value: value[-30:],
)
def test_script_that_does_something_else_is_not_recognised(text, reason):
    with pytest.raises(NotRecognised, match=reason):
        recognise(text.encode())


@pytest.mark.parametrize(
    ("call", "message"),
    [
        ((RELEASES[0], 1, "k"), "reads ARGV[1], which the call does not have"),
        ((RELEASES[0], 3, "k", "v"), "the number of keys is 3"),
        ((ACQUISITIONS[0], 1, "k", "v", 0), "invalid expire time"),
        ((ACQUISITIONS[0], 1, "k", "v", "1.5"), "not an integer"),
        ((OTHERS[2], 1, "k", "v", "0.0001"), "not an integer"),
    ],
    ids=lambda value: str(value)[-30:],
)
async def test_call_with_invalid_arguments_is_refused(call, message):
    async with serving() as (_, redis):
        assert message in await redis("EVAL", *call)
        assert await redis("EXISTS", "k") == 0


async def test_node_forgets_the_digest_that_was_used_least_recently(monkeypatch):
    monkeypatch.setattr(own_scripts, "DIGESTS_MAX", 2)
    first, second, third = RELEASES[1:4]
    async with serving() as (_, redis):
        for text in first, second, first, third:
            assert await redis("SCRIPT", "LOAD", text) == sha1(text).encode()
        assert await redis("SCRIPT", "EXISTS", *map(sha1, (first, second, third))) == [1, 0, 1]
        assert (await redis("EVALSHA", sha1(second), 1, "k", "v")).startswith("-NOSCRIPT ")
        assert [await redis("EVAL", second, 1, "k", "v"), await redis("EVALSHA", sha1(second), 1, "k", "v")] == [0, 0]
