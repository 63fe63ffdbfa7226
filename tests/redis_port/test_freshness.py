"""Tests when a node may refuse a lock from its own state."""

import asyncio
from types import SimpleNamespace

import pytest

from lockd.redis_port import freshness
from lockd.redis_port.freshness import Freshness


def follower(applied=5, **changes):
    log = SimpleNamespace(applied=applied, commit=applied, last=5)
    return SimpleNamespace(**{"reaches_leader": True, "is_leader": False, "news_age_ms": 0, "log": log} | changes)


@pytest.mark.parametrize(
    ("replica", "is_recent"),
    [
        (follower(), True),
        (follower(applied=4, is_leader=True), True),
        (follower(reaches_leader=False), False),
        (follower(news_age_ms=401), False),
    ],
)
async def test_state_is_recent_only_while_the_node_is_in_touch_with_a_leader(replica, is_recent):
    assert await Freshness(replica, 400).catch_up() is is_recent


async def test_follower_applies_the_entries_that_it_had_received_before_it_answers(monkeypatch):
    monkeypatch.setattr(freshness, "WAIT_MAX_S", 3600)
    replica = follower(applied=4)
    waiting = asyncio.ensure_future(Freshness(replica, 400).catch_up())
    await asyncio.wait([waiting], timeout=4 * freshness.CHECK_S)
    assert not waiting.done()
    replica.log.applied, replica.log.last = 5, 9
    assert await waiting


async def test_follower_whose_entries_are_not_committed_leaves_the_answer_to_the_leader(monkeypatch):
    monkeypatch.setattr(freshness, "WAIT_MAX_S", 0)
    assert not await Freshness(follower(applied=4), 400).catch_up()
