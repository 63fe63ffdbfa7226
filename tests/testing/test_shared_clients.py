"""Tests that InProcessLockd captures the clients that an application shares, and gives them back afterwards."""

import asyncio
import copy
import importlib
import pickle
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery import Celery

from lockd.testing import InProcessLockd
from lockd_client import AsyncLockdClient, ClientClosed, LockdClient, LockLost
from lockd_client.celery import LockedTask, get_client
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

TTL_S = 3600


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Provides the developer's own cluster, which needs TLS and an access token."""
    with Cluster(tmp_path_factory.mktemp("real"), 1, tls="none") as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


@pytest.fixture
def shared(real: Cluster) -> Iterator[LockdClient]:
    with real.client(timeout=TIMEOUT_S) as client:
        yield client


@pytest.mark.slow
@pytest.mark.parametrize("reentrant", [False, True])
def test_existing_client_uses_an_in_process_server_only_while_that_server_runs(shared, reentrant):
    lock, endpoints = shared.lock("stock", 50, reentrant=reentrant), shared.endpoints
    look = shared.synchronized("report")(lambda server: server.holders("report"))
    with lock:
        token = lock.token
    for _ in range(2):
        with InProcessLockd() as server, lock:
            assert shared.endpoints == (server.endpoint,)
            server.advance(60)
            assert [holder.token for holder in server.holders("stock")] == [lock.token]
            assert look(server)
            assert next(shared.watch("stock", from_revision=1)).token == lock.token
    assert shared.endpoints == endpoints
    with lock:
        assert lock.token == token + 1


@pytest.mark.slow
def test_client_partitioned_from_one_test_server_can_reach_the_next_test_server(shared):
    for _ in range(2):
        with InProcessLockd() as server:
            lock = shared.lock("stock", ttl=30)
            assert lock.acquire(blocking=False)
            server.partition(shared)
            server.advance(30)
            assert lock.lost.is_set()


@pytest.mark.slow
def test_lock_object_from_an_earlier_test_server_cannot_release_a_lock_on_the_next_one(shared):
    with InProcessLockd():
        left = shared.lock("stock")
        left.acquire()
        token = left.token
    assert left.lost.is_set()
    with InProcessLockd() as server, shared.lock("stock") as lock:
        assert lock.token == token
        with pytest.raises(LockLost):
            left.release()
        assert server.holders("stock")


@pytest.mark.slow
def test_call_left_waiting_by_a_test_does_not_reach_the_real_cluster(shared):
    with ThreadPoolExecutor() as pool, InProcessLockd() as server:
        assert server.client().try_lock("awaited", ttl=TTL_S)
        waiting = pool.submit(shared.lock("awaited").acquire)
        server.until_waiting("awaited")
    assert isinstance(waiting.exception(), ClientClosed)
    assert not shared.is_locked("awaited")


@pytest.mark.slow
@pytest.mark.parametrize("reentrant", [False, True])
def test_lock_on_a_real_cluster_stays_held_while_its_client_is_redirected_to_a_test_server(shared, reentrant, caplog):
    with shared.lock("staging", TTL_S, reentrant=reentrant) as held:
        with InProcessLockd() as server, shared.lock("staging", wait=0, reentrant=reentrant):
            assert server.holders("staging")
        assert shared.check_token("staging", held.token)
    assert not shared.is_locked("staging")
    assert "Its existing lock objects stay there" in caplog.text


def test_client_can_release_its_lock_on_a_real_cluster_after_temporarily_using_a_test_server(shared):
    token = shared.try_lock("by token", ttl=TTL_S).token
    with InProcessLockd():
        assert not shared.is_locked("by token")
    assert shared.unlock(token)


@pytest.mark.slow
@pytest.mark.anyio
async def test_asyncio_client_is_redirected_to_the_in_process_server_on_a_running_loop(real):
    async with AsyncLockdClient(endpoints=real.endpoints(), **real.secured.credentials()) as client:
        cluster_id = (await client.status()).cluster_id
        for _ in range(2):
            async with InProcessLockd() as server, client.lock("stock"):
                await server.advance_async(60)
                assert server.holders("stock")
        assert (await client.status()).cluster_id == cluster_id


@pytest.mark.slow
def test_asyncio_client_is_redirected_to_the_in_process_server_with_a_new_loop_per_test():
    client = AsyncLockdClient("127.0.0.1", free_port())
    for _ in range(2):
        with InProcessLockd() as server:
            assert asyncio.run(client.try_lock("stock", ttl=30))
            assert server.holders("stock")
    asyncio.run(client.close())


@pytest.mark.slow
def test_copied_and_unpickled_clients_are_redirected_to_the_in_process_server(shared):
    pickled, copies = pickle.dumps(shared), [copy.copy(shared)]
    for _ in range(2):
        with InProcessLockd() as server:
            copies.append(pickle.loads(pickled))
            assert server.client().try_lock("copied", ttl=30)
            assert server.endpoint.encode() in pickle.dumps(shared)
            assert {(each.endpoints, each.is_locked("copied")) for each in copies} == {((server.endpoint,), True)}
    assert {(each.endpoints, each.is_locked("copied")) for each in copies} == {(shared.endpoints, False)}


@pytest.mark.slow
@pytest.mark.parametrize("names_endpoint", [False, True])
def test_client_created_at_import_is_redirected_to_the_in_process_server(names_endpoint, tmp_path, monkeypatch):
    endpoint = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("LOCKD_ENDPOINTS", endpoint)
    monkeypatch.syspath_prepend(tmp_path)
    source = f"import lockd_client\nclient = lockd_client.LockdClient({endpoint if names_endpoint else None!r})"
    (tmp_path / "late_views.py").write_text(source)
    for _ in range(2):
        with InProcessLockd() as server:
            client = importlib.import_module("late_views").client
            assert client.endpoints == (server.endpoint,)
            assert client.try_lock("stock", ttl=30)
    with sys.modules.pop("late_views").client as client:
        assert client.endpoints == (endpoint,)


@pytest.mark.slow
def test_client_created_under_one_test_server_works_with_the_next():
    with InProcessLockd():
        client = LockdClient()
        left, lock = client.lock("stock"), client.lock("stock")
        left.acquire()
    with InProcessLockd() as server, client, lock:
        assert server.holders("stock")


@pytest.mark.slow
def test_celery_client_uses_the_in_process_server_without_its_production_ca_file(tmp_path):
    app = Celery(broker="memory://", set_as_current=False, fixups=[])
    app.conf.lockd_options = {"endpoints": f"127.0.0.1:{free_port()}", "cacert": tmp_path / "missing.crt"}

    @app.task(base=LockedTask, lock_name="stock", shared=False)
    def look(server):
        return server.holders("stock")

    for _ in range(2):
        with InProcessLockd() as server:
            assert look(server)
    get_client(app).close()


DJANGO = """
import asyncio, sys
from django.conf import settings
from django.test import override_settings
from lockd.testing import InProcessLockd
from lockd_client.django import get_async_client, get_client

own, other = sys.argv[1:]
settings.configure(LOCKD={"ENDPOINTS": own})
for _ in range(2):
    with InProcessLockd() as server, get_client().lock("stock"):
        assert server.holders("stock")
        assert asyncio.run(get_async_client().is_locked("stock"))
    assert get_client().endpoints == get_async_client().endpoints == (own,)
with InProcessLockd() as server:
    with override_settings(LOCKD={"ENDPOINTS": own, "PREFIX": "shop/"}):
        assert get_client().endpoints == (server.endpoint,)
    with override_settings(LOCKD={"ENDPOINTS": other}):
        assert get_client().endpoints == (other,)
    assert get_client().endpoints == (server.endpoint,)
"""


@pytest.mark.slow
def test_django_clients_use_the_in_process_server_unless_the_test_overrides_their_endpoints():
    """This runs in its own process, because Django can be configured only once."""
    endpoints = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    subprocess.run([sys.executable, "-c", DJANGO, *endpoints], check=True)


def test_client_given_endpoints_by_a_test_is_not_redirected_to_the_in_process_server(real):
    with InProcessLockd() as server, real.client() as client, client.lock("elsewhere"):
        assert not server.holders("elsewhere")


def test_in_process_server_with_capture_false_does_not_redirect_clients(shared):
    with InProcessLockd(capture=False) as server, shared.lock("elsewhere"):
        assert not server.holders("elsewhere")


@pytest.mark.slow
def test_in_process_server_does_not_reopen_a_closed_client(shared):
    with InProcessLockd():
        shared.close()
    with InProcessLockd(), pytest.raises(ClientClosed):
        shared.is_locked("stock")
