"""Runs `distributed_lock` end to end on a node. test_distributed_lock_contract.py compares all of its backends."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import NotOwned
from lockd_client.distributed_lock import get_read_lock, update_config
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.distributed_lock_user import User
from tests.support.client_time import LONG_TTL_S

pytestmark = pytest.mark.slow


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


def held_tokens(server, path):
    return [holder.token for holder in server.holders(str(path))]


@pytest.mark.parametrize(("early", "late"), [(0, 1), (1, 0)])
def test_readers_that_keep_their_locks_in_one_variable_each_release_their_own(
    lockd_server, threads, tmp_path, early, late
):
    store = {}

    def acquire():
        store["lock"] = get_read_lock(tmp_path)
        store["lock"].acquire()
        return store["lock"].token

    still_referenced = []
    for is_dropped in (True, False):  # A third thread can still be using an object that has been replaced.
        tokens = [threads[0](acquire)]
        if not is_dropped:
            still_referenced.append(store["lock"])
        tokens.append(threads[1](acquire))
        threads[early](store["lock"].release)
        assert held_tokens(lockd_server, tmp_path) == [tokens[late]]
        threads[late](store["lock"].release)
        assert held_tokens(lockd_server, tmp_path) == []


def test_reader_that_keeps_its_lock_object_releases_exactly_the_lock_that_it_names(lockd_server, threads, tmp_path):
    own, other = get_read_lock(tmp_path), get_read_lock(tmp_path)
    own.acquire()
    for _ in range(2):
        threads[0](other.acquire)
        other.release()
        with pytest.raises(NotOwned):
            other.release()
        assert held_tokens(lockd_server, tmp_path) == [own.token]
    own.release()
