"""Tests releases that do not wait, with each kind of hold on a real node."""

import pytest

from lockd_client import InvalidArgument

KINDS = {
    "exclusive": lambda client, **options: client.lock("a", **options),
    "re-entrant": lambda client, **options: client.lock("a", reentrant=True, **options),
    "tree": lambda client, **options: client.lock("a", tree=True, **options),
    "set": lambda client, **options: client.lock_all(["a", "b"], **options),
    "semaphore": lambda client, **options: client.semaphore("a", slots=1, **options),
    "without a TTL": lambda client, **options: client.lock("a", ttl=0, **options),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_lock_can_be_acquired_again_at_once_and_is_free_afterwards(client, kind):
    lock, tokens = KINDS[kind](client, wait=0, wait_for_release=False), []
    for _ in range(20):
        with lock as held:
            tokens.append(held.token)
    assert lock.acquire(blocking=False)
    lock.release(wait=False)
    assert not client.is_locked("a")
    assert tokens == sorted(set(tokens))


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("kind", KINDS)
async def test_asyncio_lock_can_be_acquired_again_at_once_and_is_free_afterwards(lockd_server, kind):
    client = lockd_server.async_client()
    lock = KINDS[kind](client, wait=0, wait_for_release=False)
    for _ in range(20):
        async with lock:
            pass
    assert await lock.acquire(blocking=False)
    await lock.release(wait=False)
    assert not await client.is_locked("a")


def test_inner_release_of_a_reentrant_lock_leaves_it_held(client):
    lock = client.lock("a", reentrant=True, wait_for_release=False)
    with lock:
        with lock:
            pass
        assert [holder.count for holder in client.holders("a")] == [1]
    assert not client.is_locked("a")


@pytest.mark.anyio
async def test_released_lock_does_not_count_against_a_quota(lockd_server):
    client = lockd_server.async_client()
    await client.set_quota(prefix="q/", holds=1)
    for name in ("q/a", "q/b", "q/c"):
        async with client.lock(name, wait=0, wait_for_release=False):
            assert [holder.name async for holder in client.list("q/")] == [name]


def test_decorated_function_takes_the_option(client):
    is_held = client.synchronized("a", wait=0, wait_for_release=False)(lambda: client.is_locked("a"))
    assert (is_held(), is_held(), client.is_locked("a")) == (True, True, False)


@pytest.mark.parametrize("is_taken_over", [False, True])
def test_release_of_a_run_must_wait_and_the_lock_stays_held(client, is_taken_over):
    lock = client.run_lock("a", "key")
    lock.acquire()
    if is_taken_over:
        lock = client.take_over(lock.detach(60))
        lock.acquire()
    with pytest.raises(InvalidArgument, match="wait=False cannot be used with a run record"):
        lock.release(succeeded=True, wait=False)
    lock.release(succeeded=True)
    assert client.run_record("a", "key").succeeded
