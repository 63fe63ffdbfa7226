"""Checks that a server which rejects this client is not skipped, since other clients may hold the lock there."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lockd_client.distributed_lock import BadLockingConfig, NoLockingServer, get_lock, get_locking_server, update_config
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.peers import HOST, redis_server, zookeeper_server
from tests.support.certificates import CertificateAuthority
from tests.support.cluster import running
from tests.support.ports import free_port
from tests.support.proxy import Proxy

pytestmark = pytest.mark.slow

FILE = {"type": "file"}


@pytest.fixture(autouse=True)
def _as_in_a_new_process() -> Iterator[None]:
    yield
    CHOICE.forget()


def refused(kind: str, **config: Any) -> str:
    """Returns the error message for a configuration entry whose server rejects the client."""
    update_config([{"type": kind, "config": config}, FILE])
    with pytest.raises(BadLockingConfig) as error:
        get_lock("/x")
    text = str(error.value)
    assert "the server is running but rejects this client" in text
    return text


def test_distributed_lock_does_not_try_the_next_backend_after_a_lockd_auth_or_tls_error(tmp_path: Path) -> None:
    with running(tmp_path, 1, tls="none") as cluster:
        cacert, endpoints = str(cluster.secured.authority.ca), cluster.endpoints()
        assert "unknown access token" in refused("lockd", endpoints=endpoints, cacert=cacert, token="t" * 40)
        assert "the call has no token" in refused("lockd", endpoints=endpoints, cacert=cacert)
        assert "requires TLS, but the entry has no cacert" in refused("lockd", endpoints=endpoints)
        another = str(CertificateAuthority(tmp_path / "another").ca)
        assert "TLS handshake failed" in refused("lockd", endpoints=endpoints, cacert=another)


def test_one_reachable_lockd_endpoint_is_enough(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster:
        entry = {"type": "lockd", "config": {"endpoints": [f"{HOST}:{free_port()}", *cluster.endpoints()]}}
        update_config([entry, FILE])
        assert get_locking_server() == entry


@pytest.mark.needs("Redis")
def test_wrong_redis_password_raises_instead_of_falling_back_to_another_backend() -> None:
    with redis_server() as peer:
        assert "password" in refused("redis", host=HOST, port=peer.port, username="u", password="wrong")


def test_redis_tls_mismatch_raises_without_fallback(tmp_path: Path) -> None:
    """A lockd node stands in for the TLS server. The client never gets far enough to notice."""
    with running(tmp_path, 1, tls="none") as cluster:
        port = int(cluster.endpoints()[0].rpartition(":")[2])
        assert "certificate verify failed" in refused("redis", host=HOST, port=port, ssl=True)
        assert "requires TLS, but the entry does not set `ssl: true`" in refused("redis", host=HOST, port=port)


@pytest.mark.needs("ZooKeeper")
def test_rejection_by_zookeeper_raises_without_fallback() -> None:
    with zookeeper_server() as peer:
        assert "auth_data" in refused("zookeeper", hosts=f"{HOST}:{peer.port}", auth_data=[["nonsense", "x"]])


def test_server_that_closes_every_connection_counts_as_unreachable() -> None:
    """A proxy behaves like this when the server behind it is down."""
    with Proxy(free_port()) as proxy:
        at = {"host": HOST, "port": proxy.port}
        servers = [("lockd", at), ("redis", at), ("redis", {**at, "ssl": True})]
        update_config([{"type": kind, "config": config} for kind, config in servers])
        with pytest.raises(NoLockingServer):
            get_lock("/x")
