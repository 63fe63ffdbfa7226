"""Tests which files a running node reloads, by itself and on SIGHUP, what it logs, and which settings it keeps."""

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from lockd.pki.x509 import make_ca, make_node
from lockd.private_files import NewFile, replace
from lockd_client import LockdClient, Unauthenticated
from tests.integration.short_waits import polling_often
from tests.support.certificates import CertificateAuthority
from tests.support.cluster import Cluster, new_secret, running
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("read again"), 1, tls="none", under=polling_often) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def goes_on(cluster: Cluster) -> Iterator[None]:
    yield
    with cluster.client() as client:
        assert client.unlock(client.try_lock("still here", ttl=60).token).released


@contextmanager
def logs(cluster: Cluster, event: str) -> Iterator[list[dict[str, Any]]]:
    """Waits after the block until node 1 has logged this event, and adds that log line to the yielded list."""
    found: list[dict[str, Any]] = []
    before = len(cluster.nodes[1].log_events(event))
    yield found
    found.append(cluster.wait_for_log(1, event, after=before))


def hang_up(cluster: Cluster, **changes: Any) -> None:
    """Rewrites cluster.yml with these changes and sends SIGHUP to node 1. A value of None removes a field."""
    settings = cluster.settings
    cluster.settings = {name: value for name, value in {**settings, **changes}.items() if value is not None}
    cluster.write_file(cluster.file)
    cluster.settings = settings
    cluster.nodes[1].send(signal.SIGHUP)


def is_known(cluster: Cluster, secret: str) -> bool:
    credentials: Any = {"cacert": cluster.secured.authority.ca, "endpoints": cluster.endpoints()}
    try:
        with LockdClient(token=secret, **credentials) as client:
            client.status()
    except Unauthenticated:
        return False
    return True


# ---- cluster.yml


def with_another(cluster: Cluster, secret: str) -> dict[str, Any]:
    """Returns the cluster's `auth` section with one more access token."""
    path = cluster.secured.write("another.token", secret)
    tokens = [*cluster.secured.auth["tokens"], {"name": "another", "role": "read", "file": str(path)}]
    return {"tokens": tokens}


def test_reload_adds_and_removes_access_tokens(cluster: Cluster) -> None:
    secret = new_secret()
    assert not is_known(cluster, secret)
    with logs(cluster, "access tokens reloaded") as said:
        hang_up(cluster, auth=with_another(cluster, secret))
    assert said[0]["tokens"] == 4
    assert is_known(cluster, secret)
    with logs(cluster, "access tokens reloaded"):
        hang_up(cluster)
    assert not is_known(cluster, secret)


RELOAD_DURING_THE_START = """
import os, signal, sys
import lockd.cli, lockd.daemon.node

edited, file, _python, _m, _lockd, *arguments = sys.argv[1:]
real_serve = lockd.daemon.node.serve

def serve(*loaded):
    os.replace(edited, file)
    os.kill(os.getpid(), signal.SIGHUP)
    return real_serve(*loaded)

lockd.daemon.node.serve = serve
lockd.cli.main(arguments)
"""


def test_access_token_that_is_removed_while_the_node_starts_is_refused(tmp_path: Path) -> None:
    secret, edited = new_secret(), tmp_path / "edited.yml"
    under = [sys.executable, "-c", RELOAD_DURING_THE_START, str(edited)]
    with Cluster(tmp_path, 1, tls="none", under=lambda _: [*under, str(starting.file)]) as starting:
        starting.write_file(edited)
        starting.settings["auth"] = with_another(starting, secret)
        starting.write_file(starting.file)
        starting.start()
        starting.wait_for_leader()
        eventually(lambda: not is_known(starting, secret))


@pytest.mark.parametrize(
    ("changes", "fields"),
    [
        ({"limits": {"tokens_max": 500}, "heartbeat_ms": 90}, ["timing", "limits"]),
        ({"compact_entries": 500}, ["compaction"]),
    ],
)
def test_config_reload_applies_access_tokens_and_warns_of_fields_that_need_a_restart(
    cluster: Cluster, changes: dict[str, Any], fields: list[str]
) -> None:
    secret = new_secret()
    with (
        logs(cluster, "access tokens reloaded"),
        logs(cluster, "some changes to cluster.yml require a restart") as said,
    ):
        hang_up(cluster, **changes, auth=with_another(cluster, secret))
    assert said[0]["fields"] == fields
    assert said[0]["level"] == "warning"
    assert is_known(cluster, secret)
    with logs(cluster, "access tokens reloaded"):
        hang_up(cluster)


def test_requiring_client_certificates_needs_a_restart(cluster: Cluster) -> None:
    tls = {**cluster.settings["tls"], "client_certificates": "required"}
    with logs(cluster, "some changes to cluster.yml require a restart") as said:
        hang_up(cluster, tls=tls)
    assert said[0]["fields"] == ["tls.client_certificates"]
    assert is_known(cluster, cluster.secured.secret("ci")), "and nobody is asked meanwhile"
    with logs(cluster, "access tokens reloaded"):
        hang_up(cluster)


@pytest.mark.parametrize("changes", [{"tls": None}, {"auth": None}, {"tls": None, "auth": None}])
def test_disabling_tls_or_auth_needs_a_restart(cluster: Cluster, changes: dict[str, Any]) -> None:
    with logs(cluster, "turning tls or auth on or off requires a restart") as said:
        hang_up(cluster, **changes)
    assert said[0]["level"] == "warning"
    assert is_known(cluster, cluster.secured.secret("ci"))
    assert not is_known(cluster, new_secret())


def test_reload_removes_and_adds_http_origins(tmp_path: Path) -> None:
    origin, port = "https://console.example", free_port()

    def status() -> int:
        return httpx.get(
            f"http://127.0.0.1:{port}/v1/status", headers={"Origin": origin}, timeout=TIMEOUT_S, trust_env=False
        ).status_code

    with running(tmp_path, 1, settings={"http_origins": [origin]}, options=["--http", f"127.0.0.1:{port}"]) as node:
        assert status() == 200
        with logs(node, "cluster.yml reloaded") as said:
            hang_up(node, http_origins=None)
        assert (said[0]["http_origins"], status()) == ([], 403)
        with logs(node, "cluster.yml reloaded"):
            hang_up(node)
        assert status() == 200


def test_invalid_cluster_file_is_not_reloaded(cluster: Cluster) -> None:
    with logs(cluster, "cluster.yml is invalid and was not reloaded") as said:
        hang_up(cluster, auth={"tokens": [{"name": "admin", "role": "king", "file": "pki/admin.token"}]})
    assert "auth.tokens[0].role: must be read, lock or admin, not 'king'" in said[0]["reason"]
    assert said[0]["level"] == "error"
    with logs(cluster, "cluster.yml is invalid and was not reloaded") as said:
        cluster.file.unlink()
        cluster.nodes[1].send(signal.SIGHUP)
    assert "No such file" in said[0]["reason"]
    with logs(cluster, "access tokens reloaded"):
        hang_up(cluster)


def test_reload_with_unusable_certificates_applies_no_changes(cluster: Cluster) -> None:
    secret = new_secret()
    tls = {**cluster.settings["tls"], "cert": "pki/nowhere.crt"}
    with logs(cluster, "cluster.yml is invalid and was not reloaded") as said:
        hang_up(cluster, tls=tls, auth=with_another(cluster, secret))
    assert "nowhere.crt: No such file" in said[0]["reason"]
    assert not is_known(cluster, secret)
    with logs(cluster, "access tokens reloaded"):
        hang_up(cluster, auth=with_another(cluster, secret))
    assert is_known(cluster, secret)
    with logs(cluster, "access tokens reloaded"):
        hang_up(cluster)


# ---- files that change by themselves


def test_node_keeps_its_certificate_while_the_files_are_invalid(cluster: Cluster) -> None:
    authority, folder = cluster.secured.authority, cluster.secured.folder
    cert, key = folder / "node-1.crt", folder / "node-1.key"
    right = cert.read_bytes()
    foreign = make_node(make_ca("another"), 1, ["127.0.0.1"])
    for broken, files in (
        ("half of it", [NewFile(cert, right[: len(right) // 2], 0o644)]),
        ("of another authority", [NewFile(key, foreign.key), NewFile(cert, foreign.cert, 0o644)]),
        ("expired", expired(authority)),
    ):
        with logs(cluster, "certificates were not reloaded") as said:
            replace(*files)
        assert said[0]["reason"], broken
        assert is_known(cluster, cluster.secured.secret("ci")), broken
        with logs(cluster, "certificates renewed"):
            authority.node(1, days=90)


def expired(authority: CertificateAuthority) -> list[NewFile]:
    made = make_node(authority.pair, 1, ["127.0.0.1"], days=-1)
    return [
        NewFile(authority.folder / "node-1.key", made.key),
        NewFile(authority.folder / "node-1.crt", made.cert, 0o644),
    ]


def test_node_keeps_an_access_token_while_its_file_is_invalid(cluster: Cluster) -> None:
    secured = cluster.secured
    path, right = secured.folder / "dashboard.token", secured.secret("dashboard")
    for content, mode in ((b"short", 0o600), (right.encode(), 0o644)):
        with logs(cluster, "access tokens were not reloaded") as said:
            replace(NewFile(path, content, mode))
        assert "auth.tokens[2].file" in said[0]["reason"]
        assert is_known(cluster, right)
        following = new_secret()
        with logs(cluster, "access tokens reloaded"):
            secured.write("dashboard.token", following)
        assert not is_known(cluster, right)
        assert is_known(cluster, following)
        right = following


def test_access_token_stays_valid_until_its_deleted_file_is_replaced(cluster: Cluster) -> None:
    path, right = cluster.secured.folder / "dashboard.token", cluster.secured.secret("dashboard")
    with logs(cluster, "access tokens were not reloaded"):
        path.unlink()
    assert is_known(cluster, right)
    following = new_secret()
    cluster.secured.write("dashboard.token", following)
    eventually(lambda: is_known(cluster, following))
    assert not is_known(cluster, right)
