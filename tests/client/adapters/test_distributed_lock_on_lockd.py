"""Runs `distributed_lock` end to end on a node. test_distributed_lock_contract.py compares all of its backends."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import NotOwned
from lockd_client.distributed_lock import get_read_lock, update_config
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.distributed_lock_user import User
from tests.support.client_time import LONG_TTL_S


def test_lock_passes_from_one_process_to_another_only_after_its_release(tmp_path, lockd_server, lockd_client):
    file = tmp_path / "locking.yml"
    file.write_text(
        json.dumps([{"type": "lockd", "config": {"endpoints": [lockd_server.endpoint], "ttl": LONG_TTL_S}}])
    )
    environment, name = {"ISF_DISTRIBUTED_LOCK_CONFIG": str(file)}, str(tmp_path / "results")
    with User(environment) as first, User(environment) as second:
        assert first.acquire(name) is True
        assert len(list(lockd_client.list())) == 1
        assert second.acquire(name, timeout=0) is False
        first.release(name)
        assert second.acquire(name) is True


@pytest.fixture
def threads(lockd_server):
    """Points the adapter at the node, and provides two functions that each make a call in a thread of their own."""
    update_config([{"type": "lockd", "config": {"endpoints": [lockd_server.endpoint], "ttl": LONG_TTL_S}}])
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        yield [lambda call, pool=pool: pool.submit(call).result() for pool in (first, second)]
    CHOICE.forget()


def held_tokens(server):
    return [holder.token for holder in server.holders("/data")]


@pytest.mark.parametrize(("early", "late"), [(0, 1), (1, 0)])
def test_readers_that_keep_their_locks_in_one_variable_each_release_their_own(lockd_server, threads, early, late):
    tokens = []
    for in_thread in threads:
        lock = get_read_lock("/data")
        in_thread(lock.acquire)
        tokens.append(lock.token)
    threads[early](lock.release)
    assert held_tokens(lockd_server) == [tokens[late]]
    threads[late](lock.release)
    assert held_tokens(lockd_server) == []


def test_reader_can_release_another_threads_read_lock_and_then_its_own(lockd_server, threads):
    own, other = get_read_lock("/data"), get_read_lock("/data")
    own.acquire()
    threads[0](other.acquire)
    other.release()
    assert len(held_tokens(lockd_server)) == 1
    own.release()
    assert held_tokens(lockd_server) == []


def test_read_lock_of_a_with_block_is_not_released_in_place_of_another(lockd_server, threads):
    other = get_read_lock("/data")
    threads[0](other.acquire)
    with get_read_lock("/data") as own:
        other.release()
        assert held_tokens(lockd_server) == [own.token]


@pytest.mark.usefixtures("threads")
def test_second_release_of_an_inner_read_lock_leaves_the_outer_one_held(lockd_server):
    outer, inner = get_read_lock("/data"), get_read_lock("/data")
    outer.acquire()
    inner.acquire()
    inner.release()
    with pytest.raises(NotOwned):
        inner.release()
    assert held_tokens(lockd_server) == [outer.token]
    outer.release()
