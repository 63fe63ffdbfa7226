"""Tests how a client learns that a lock is being broken, and how it confirms that its work has stopped."""

import asyncio
import gc
import math
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import InvalidArgument, LockdClient, LockLost
from lockd_client._engine.renewals import LeaseRenewer
from tests.support.eventually import TIMEOUT_S, eventually

TTL_S = 150


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as pool:
        yield pool


@pytest.fixture
def break_hold(lockd_server, pool):
    """Starts to break a hold from another client, and returns the future of the answer."""
    operator = lockd_server.client()
    yield lambda token, within=10: pool.submit(operator.break_hold, token, reason="stuck", stop_within=within)
    operator.close()


KINDS = {
    "plain": lambda client: client.lock("a", ttl=TTL_S),
    "without a ttl": lambda client: client.lock("a", ttl=0),
    "re-entrant": lambda client: client.lock("a", ttl=TTL_S, reentrant=True),
    "in a session": lambda client: client.lock("a", session=client.open_session(ttl=TTL_S)),
    "set": lambda client: client.lock_all(["a", "b"], ttl=TTL_S),
    "minimum hold": lambda client: client.lock("a", ttl=TTL_S, at_least=60),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("kind", KINDS)
def test_holder_that_is_told_to_stop_keeps_others_out_until_it_releases(lockd_client, break_hold, kind):
    lock = KINDS[kind](lockd_client)
    lock.acquire()
    answer = break_hold(lock.token)
    assert lock.lost.wait(TIMEOUT_S)
    (holder,) = lockd_client.holders("a")
    assert (holder.stopping.reason, answer.done()) == ("stuck", False)
    with pytest.raises(LockLost):
        lock.release()
    assert not lockd_client.is_locked("a")
    assert answer.result(TIMEOUT_S).confirmed is True


async def test_asyncio_holder_that_is_told_to_stop_confirms_by_leaving_its_block(lockd_async_client, break_hold):
    answers = []

    async def work():
        async with lockd_async_client.lock("a", ttl=TTL_S) as lock:
            answers.append(break_hold(lock.token))
            await asyncio.wait_for(lock.lost.wait(), TIMEOUT_S)

    with pytest.raises(LockLost):
        await work()
    assert (await asyncio.wrap_future(answers[0])).confirmed is True


def test_converted_lock_hears_of_a_stop_under_its_new_token(lockd_client, break_hold):
    lock = lockd_client.lock("a", ttl=TTL_S)
    lock.acquire()
    lock.downgrade()
    break_hold(lock.token)
    assert lock.lost.wait(TIMEOUT_S)


def test_stop_of_one_lock_leaves_the_rest_of_its_session_held(lockd_client, break_hold):
    with lockd_client.open_session(ttl=TTL_S) as session:
        broken, other = (lockd_client.lock(name, session=session) for name in "ab")
        assert broken.acquire()
        assert other.acquire()
        break_hold(broken.token)
        assert broken.lost.wait(TIMEOUT_S)
        assert other.owned


def test_run_that_was_told_to_stop_records_no_success(lockd_client, break_hold):
    lock = lockd_client.run_lock("a", key="v1", ttl=TTL_S)
    lock.acquire()
    answer = break_hold(lock.token)
    assert lock.lost.wait(TIMEOUT_S)
    with pytest.raises(Exception, match="was lost first"):
        lock.release(succeeded=True)
    assert answer.result(TIMEOUT_S).confirmed is True
    assert not lockd_client.run_record("a", "v1").succeeded


@pytest.mark.slow
def test_reentering_a_lock_that_is_being_broken_raises_lock_lost(lockd_client, break_hold):
    outer = lockd_client.lock("a", ttl=TTL_S, reentrant=True)
    outer.acquire()
    break_hold(outer.token)
    assert outer.lost.wait(TIMEOUT_S)
    with pytest.raises(LockLost):
        lockd_client.lock("a", ttl=TTL_S, reentrant=True).acquire()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("within", "waited", "may_run_for"),
    [(10, 10, TTL_S - 10), pytest.param(math.inf, TTL_S, 0, marks=pytest.mark.slow)],
)
def test_break_of_an_unreachable_holder_reports_how_long_it_may_go_on(
    lockd_server, lockd_client, break_hold, within, waited, may_run_for
):
    lock = lockd_client.lock("a", ttl=TTL_S)
    lock.acquire()
    lockd_server.partition(lockd_client)
    answer = break_hold(lock.token, within)
    eventually(lambda: lockd_server.holders("a")[0].stopping)
    lockd_server.advance(waited - 1)
    assert lockd_server.holders("a")
    lockd_server.advance(1.1)
    found = answer.result(TIMEOUT_S)
    assert (found.released, found.confirmed) == (True, False)
    assert found.may_run_for == pytest.approx(may_run_for, abs=1)


@pytest.mark.slow
def test_long_break_says_once_what_it_waits_for(lockd_server, lockd_client, break_hold, caplog):
    lock = lockd_client.lock("a", ttl=0)
    lock.acquire()
    answer = break_hold(lock.token, math.inf)
    assert lock.lost.wait(TIMEOUT_S)
    lockd_server.advance(60)
    eventually(lambda: f"still waiting until the holder of token {lock.token} has stopped" in caplog.text)
    assert lockd_server.client().break_hold(lock.token, reason="dead", stop_within=0)  # The log advises this.
    assert answer.result(TIMEOUT_S).confirmed is False
    assert caplog.text.count("still waiting") == 1
    assert [vars(each).get("lockd_reason") for each in caplog.records if "still waiting" in each.message] == [
        "SLOW_STOP"
    ]


@pytest.mark.slow
def test_dropped_client_still_hears_that_its_lock_without_a_ttl_is_broken(lockd_server, lockd_client):
    client = LockdClient(lockd_server.endpoint)
    lock = client.lock("a", ttl=0)
    lock.acquire()
    lost, token = lock.lost, lock.token
    del client, lock
    gc.collect()
    lockd_server.advance(1)
    lockd_client.break_hold(token, reason="x", stop_within=0)
    assert lost.wait(TIMEOUT_S)


def test_break_waits_by_default_until_the_holder_has_released(lockd_server, lockd_client, pool):
    lock = lockd_client.lock("a", ttl=TTL_S)
    lock.acquire()
    answer = pool.submit(lockd_server.client().break_hold, lock.token, reason="stuck")
    assert lock.lost.wait(TIMEOUT_S)
    lockd_server.advance(TTL_S - 1)
    assert lockd_server.holders("a")
    with pytest.raises(LockLost):
        lock.release()
    lockd_server.advance(0)
    assert answer.result(TIMEOUT_S).confirmed


def test_freeze_is_broken_at_once(lockd_client, break_hold):
    answer = break_hold(lockd_client.freeze("a/", reason="upkeep"), math.inf).result(TIMEOUT_S)
    assert (answer.released, answer.confirmed) == (True, None)


@pytest.mark.parametrize("options", [{"ttl": 0}, {"ttl": TTL_S, "tree": True}])
def test_break_waits_for_a_hold_that_only_resembles_a_freeze(lockd_client, break_hold, options):
    lockd_client.freeze("other/", reason="upkeep")
    lock = lockd_client.lock("a/", reason="upkeep", **options)
    lock.acquire()
    answer = break_hold(lock.token, math.inf)
    assert lock.lost.wait(TIMEOUT_S)
    with pytest.raises(LockLost):
        lock.release()
    assert answer.result(TIMEOUT_S).confirmed


def test_ticket_is_broken_at_once_even_with_stop_within(lockd_client, break_hold):
    answer = break_hold(lockd_client.try_lock("a", ttl=TTL_S).token).result(TIMEOUT_S)
    assert (answer.released, answer.confirmed) == (True, None)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("kind", ["plain", "re-entrant"])
@pytest.mark.parametrize("how", ["break_hold", "unlock"])
def test_holder_notices_at_once_that_someone_else_has_ended_its_hold(lockd_server, lockd_client, kind, how):
    lock = KINDS[kind](lockd_client)
    lock.acquire()
    assert getattr(lockd_server.client(), how)(
        lock.token, **({"reason": "x", "stop_within": 0} if how == "break_hold" else {})
    )
    assert lock.lost.wait(TIMEOUT_S)


@pytest.mark.slow
def test_session_that_misses_a_notice_learns_of_the_break_from_its_next_renewal(
    lockd_server, lockd_client, monkeypatch
):
    monkeypatch.setattr("lockd.server.services.stream._Stream.push", lambda *_: None)
    lock = KINDS["in a session"](lockd_client)
    lock.acquire()
    lockd_server.client().break_hold(lock.token, reason="x", stop_within=0)
    lockd_server.advance(1)
    assert lock.owned
    lockd_server.advance(TTL_S / 3)
    assert lock.lost.is_set()


@pytest.mark.parametrize("within", [-1, 86_401, "soon"])
def test_invalid_stop_within_is_refused_by_its_name(lockd_client, within):
    with pytest.raises(InvalidArgument, match="stop_within"):
        lockd_client.break_hold(1, reason="x", stop_within=within)


def test_finished_run_once_is_broken_without_a_stop(lockd_server, break_hold):
    with lockd_server.client() as client:
        assert client.run_once("a", at_least=TTL_S)(lambda: "done")() == "done"
        (holder,) = client.holders("a")
    answer = break_hold(holder.token, math.inf).result(TIMEOUT_S)
    assert (holder.in_use, answer.released, answer.confirmed, answer.may_run_for) == (False, True, None, 0)


@pytest.mark.slow
def test_minimum_hold_confirms_a_stop_that_it_had_not_heard_of(lockd_client, break_hold, monkeypatch):
    monkeypatch.setattr(LeaseRenewer, "handle_notices", lambda *_: None)
    with lockd_client.lock("a", ttl=TTL_S, at_least=60) as lock:
        answer = break_hold(lock.token, math.inf)
        eventually(lambda: lockd_client.holders("a")[0].stopping)
    assert answer.result(TIMEOUT_S).confirmed is True


@pytest.mark.slow
@pytest.mark.parametrize("ttl", [TTL_S, 0])
@pytest.mark.anyio
async def test_coroutine_that_blocks_its_loop_hears_of_a_break(lockd_server, break_hold, ttl):
    async with lockd_server.async_client() as client:
        lock = client.lock("a", ttl=ttl)
        await lock.acquire()
        answer = break_hold(lock.token, TTL_S)
        eventually(lock.lost.is_set)  # This blocks the loop.
        with pytest.raises(LockLost, match="stuck"):
            lock.check()
        with pytest.raises(LockLost):
            await lock.release()
    assert answer.result(TIMEOUT_S).confirmed
