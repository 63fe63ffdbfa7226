"""Tests ResourceLocker's URLs, races for a lock, and clusters with authentication."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd_client import PermissionDenied
from lockd_client.ensembl import LockException, ResourceLocker, options_of
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.client.adapters.racers import race
from tests.support.cluster import Cluster, running

ANN, BOB = "ann@ebi.example", "ProteinFeaturePipeline"
DB = "mysql://user@server:3306/homo_sapiens_core_100_38"


@pytest.fixture
def endpoint(cluster: Cluster) -> str:
    return cluster.nodes[1].endpoint


# ---- where it goes


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("", {}),
        ("lockd://", {}),
        ("lockd:///", {}),
        ("lockd://db1:2080", {"endpoints": ["db1:2080"]}),
        ("LOCKD://db1/", {"endpoints": ["db1"]}),
        ("db1:2080,db2", {"endpoints": ["db1:2080", "db2"]}),
        ("lockd://[::1]:2080,db2:2090", {"endpoints": ["[::1]:2080", "db2:2090"]}),
        (
            "lockd://db1?token_file=%2Fetc%2Fci.token&cacert=ca.crt&timeout=2.5",
            {"endpoints": ["db1"], "token_file": "/etc/ci.token", "cacert": "ca.crt", "timeout": 2.5},
        ),
        ("lockd://?cert=a.crt&key=a.key", {"cert": "a.crt", "key": "a.key"}),
    ],
)
def test_url_is_parsed_into_endpoints_and_options(url: str, options: dict[str, Any]) -> None:
    assert options_of(url, "url") == options


@pytest.mark.parametrize(
    ("url", "said"),
    [
        ("lockd://ann:secret@db1", "url must have the form lockd://HOST:PORT.*the token_file option"),
        ("lockd://db1/locks", "url must have the form"),
        ("lockd://db1#a", "url must have the form"),
        (
            "lockd://db1?token=secret",
            "url: token is not an option; the options are token_file, cacert, cert, key and timeout",
        ),
        ("lockd://db1?timeout=soon", "url: timeout must be a number of seconds, not 'soon'"),
        ("lockd://db1?timeout=-1", "timeout must be more than 0 seconds, not -1.0"),
        ("lockd://db1?timeout=1&timeout=2", "url: timeout is repeated"),
        ("lockd://db1?cacert=", "url: cacert is empty"),
        ("lockd://db1:x", "the port of 'db1' is not a number"),
        ("http://db1", "url begins with http:// and is not a lockd URL"),
    ],
)
def test_invalid_url_raises_value_error_without_its_password(url: str, said: str) -> None:
    with pytest.raises(ValueError, match=said) as error:
        ResourceLocker(url)
    assert "secret" not in str(error.value)


@pytest.mark.parametrize("scheme", ["mysql", "mysql+pymysql", "sqlite", "postgresql", "mariadb"])
@pytest.mark.parametrize("source", ["url", "LOCK_URI"])
def test_database_url_is_rejected_with_migration_advice(
    monkeypatch: pytest.MonkeyPatch, scheme: str, source: str
) -> None:
    database = f"{scheme}://user:hidden@myhost:3306/my_hive_db"
    monkeypatch.setenv("LOCK_URI", database)
    with pytest.raises(ValueError, match="resource locks are kept by lockd") as error:
        ResourceLocker(database if source == "url" else "")
    said = str(error.value).replace("+pymysql", "")
    assert said.startswith(f"{source} begins with {scheme.removesuffix('+pymysql')}:// and names a database")
    assert f"set {source} to lockd://HOST:PORT" in said
    assert "hidden" not in said


@pytest.mark.slow
def test_url_argument_overrides_lock_uri_which_overrides_lockd_endpoints(
    monkeypatch: pytest.MonkeyPatch, endpoint: str
) -> None:
    monkeypatch.setenv("LOCKD_ENDPOINTS", endpoint)
    for argument, in_environment in (
        (f"lockd://{endpoint}", "mysql://no"),
        (None, f"lockd://{endpoint}"),
        ("", endpoint),
        ("", ""),
        ("lockd://", "mysql://no"),
    ):
        monkeypatch.setenv("LOCK_URI", in_environment)
        with ResourceLocker(argument, timeout=3600) as locker:
            assert locker.get_locks() == []


# ---- many at once, many nodes, and who may


@pytest.mark.slow
def test_exactly_one_racing_process_gets_the_write_lock(endpoint: str) -> None:
    winners = race(f"lockd://{endpoint}", DB, "write", racers=4, rounds=25)
    assert [len(ids) for ids in winners] == [1] * 25
    assert winners == sorted(winners), "and later ones have higher ids"


@pytest.mark.slow
def test_all_racing_processes_get_a_read_lock(endpoint: str) -> None:
    winners = race(f"lockd://{endpoint}", DB, "read", racers=3, rounds=3)
    assert [len(set(ids)) for ids in winners] == [3] * 3


@pytest.mark.slow
def test_ensembl_resource_lock_taken_through_a_follower_survives_leader_failover(tmp_path: Path) -> None:
    with running(tmp_path) as cluster:
        leader = cluster.wait_until_healthy()
        follower, other = cluster.others(leader)
        with grpc.insecure_channel(cluster.nodes[follower].endpoint) as channel:
            asked = lockd_pb2_grpc.RegistryServiceStub(channel)
            id = asked.Register(pb.RegisterRequest(kind=pb.CLIENT, name=ANN)).id
            listed = asked.ListRegistered(pb.ListRegisteredRequest(kind=pb.CLIENT))
            assert [(entry.id, entry.name) for entry in listed.entries] == [(id, ANN)]
            with ResourceLocker(f"lockd://{cluster.nodes[other].endpoint}") as locker:
                lock = locker.lock(ANN, DB, "write")
            assert lock.client_id == id
            removal = asked.Unregister(pb.UnregisterRequest(kind=pb.CLIENT, id=id))
            assert (removal.removed, removal.in_use) == (False, True)
            locks = lockd_pb2_grpc.LockServiceStub(channel)
            (holder,) = locks.List(pb.ListRequest(token=lock.resource_lock_id)).holders
            assert (holder.name, holder.owner) == (DB, ANN)
        with ResourceLocker(f"lockd://{','.join(cluster.endpoints())}") as locker:
            assert locker.get_locks() == [lock]
            cluster.kill(leader)
            assert locker.get_lock(lock.resource_lock_id) == lock
            locker.unlock(lock)
            locker.delete_client(ANN)
            assert locker.lock(BOB, DB, "write").resource_lock_id > lock.resource_lock_id


def as_caller(cluster: Cluster, token: str) -> ResourceLocker:
    files = cluster.secured.credentials(token)
    options = f"token_file={files['token_file']}&cacert={files['cacert']}"
    return ResourceLocker(f"lockd://{cluster.nodes[1].endpoint}?{options}")


@pytest.mark.slow
def test_ensembl_resource_locker_enforces_lock_ownership_roles_and_allowed_prefixes(tmp_path: Path) -> None:
    """A lock belongs to its identity, a reader can only inspect, and a caller with prefixes sees only those names."""
    with (
        running(tmp_path, 1, tls="none") as cluster,
        as_caller(cluster, "admin") as admin,
        as_caller(cluster, "ci") as ci,
        as_caller(cluster, "dashboard") as dashboard,
    ):
        of_ci, of_admin = ci.lock(ANN, "ci/db", "write"), admin.lock(BOB, DB, "write")
        with pytest.raises(LockException, match=f"lock {of_ci.resource_lock_id} belongs to ci, not to this caller"):
            admin.unlock(of_ci)
        assert dashboard.get_locks() == [of_ci, of_admin]
        assert dashboard.get_client(ANN) == of_ci.client
        assert ci.get_lock(of_admin.resource_lock_id) is None
        assert ci.get_locks(resource_uri="ci/db") == [of_ci]
        assert ci.get_resources() == [of_ci.resource]
        assert ci.get_clients() == [of_ci.client, of_admin.client]
        refused: list[Callable[[], object]] = [
            lambda: ci.lock(ANN, DB, "read"),
            lambda: ci.get_locks(),
            lambda: ci.get_resource(DB),
            lambda: dashboard.lock(ANN, "ci/other", "read"),
            lambda: dashboard.get_client("new"),
            lambda: dashboard.unlock(of_ci),
        ]
        for call in refused:
            with pytest.raises(PermissionDenied):
                call()
        with pytest.raises(ValueError, match=f"No resource found for ID {of_admin.resource_id}"):
            ci.delete_resource(of_admin.resource)
        ci.unlock(of_ci)
        ci.delete_resource("ci/db")
        assert admin.get_resources() == [of_admin.resource]
